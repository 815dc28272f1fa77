//go:build old

package main

import "github.com/twmb/franz-go/pkg/kgo"

func shareGroup(string) kgo.Opt { panic("the franz-go of old.mod has no share groups") }

func serverSideBalancer() kgo.Opt { panic("the franz-go of old.mod has no ServerSideBalancer") }
