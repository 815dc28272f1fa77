package relay

import (
	"encoding/binary"
	"io"
	"net"
	"sync"
)

// Frames forwards Kafka frames between a client and a server, and is meant to be called from [Relay.Carry]. It passes each frame, without
// its length prefix, to the function request or response, and forwards what that function returns. The functions may block. If one of them
// returns nil, both connections are closed.
func Frames(client, server net.Conn, request, response func(frame []byte) []byte) {
	pump := func(from, to net.Conn, change func([]byte) []byte) {
		defer func() { _, _ = client.Close(), server.Close() }()
		for {
			var size [4]byte
			if _, err := io.ReadFull(from, size[:]); err != nil {
				return
			}
			f := make([]byte, binary.BigEndian.Uint32(size[:]))
			if _, err := io.ReadFull(from, f); err != nil {
				return
			}
			f = change(f)
			if f == nil {
				return
			}
			if _, err := to.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(f))), f...)); err != nil {
				return
			}
		}
	}
	var wg sync.WaitGroup
	wg.Go(func() { pump(client, server, request) })
	pump(server, client, response)
	wg.Wait()
}
