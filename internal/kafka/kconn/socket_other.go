//go:build !linux

package kconn

import "net"

func newSocket(nc net.Conn) net.Conn { return nc }

func writeAll(nc net.Conn, bufs net.Buffers) (int64, error) { return bufs.WriteTo(nc) }
