package relay

import (
	"encoding/binary"
	"io"
	"net"
	"sync"
)

// Frames is for a Relay's Carry. It hands Kafka's frames on, each as request or answer returns it. They get a frame
// without its length, and may block. If one returns nil, both connections are closed.
func Frames(client, server net.Conn, request, answer func(frame []byte) []byte) {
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
	pump(server, client, answer)
	wg.Wait()
}
