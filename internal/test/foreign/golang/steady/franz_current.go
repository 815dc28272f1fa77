//go:build !old

package main

import "github.com/twmb/franz-go/pkg/kgo"

func shareGroup(name string) kgo.Opt { return kgo.ShareGroup(name) }

func serverSideBalancer() kgo.Opt { return kgo.ServerSideBalancer() }
