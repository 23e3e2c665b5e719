// The operation "prepared" repeats one encoded request, as h2load does, and costs a fraction of a gRPC client. It exists
// because h2load cannot measure latency from the scheduled start of a call.

package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/hex"
	"fmt"
	"net"
	"strings"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

const receiveWindow = 1 << 30

// bareConnection is an HTTP/2 connection for unary calls. It ignores the server's flow-control window, which the small
// requests of the concurrent calls cannot fill.
type bareConnection struct {
	sync.Mutex
	output  *bufio.Writer
	framer  *http2.Framer
	block   bytes.Buffer
	encoder *hpack.Encoder
	stream  uint32
	waiting map[uint32]chan error
}

func preparedCall(s settings) operation {
	body, err := hex.DecodeString(s.body)
	stopOn(err)
	address, isSecure := strings.CutPrefix(s.endpoint, "https://")
	scheme := "http"
	if isSecure {
		scheme = "https"
	}
	headers := []hpack.HeaderField{
		{Name: ":method", Value: "POST"},
		{Name: ":scheme", Value: scheme},
		{Name: ":path", Value: s.path},
		{Name: ":authority", Value: address},
		{Name: "content-type", Value: "application/grpc"},
		{Name: "te", Value: "trailers"},
	}
	connections := make([]*bareConnection, s.connections)
	for i := range connections {
		connections[i] = dialBare(address, isSecure)
	}
	return func(ctx context.Context, _ *clientv3.Client, n int) error {
		select {
		case err := <-connections[n%len(connections)].send(headers, body):
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func dialBare(address string, isSecure bool) *bareConnection {
	socket, err := net.DialTimeout("tcp", address, callTimeout)
	stopOn(err)
	if isSecure {
		socket = tls.Client(socket, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
	}
	c := &bareConnection{output: bufio.NewWriter(socket), stream: 1, waiting: map[uint32]chan error{}}
	c.encoder = hpack.NewEncoder(&c.block)
	c.framer = http2.NewFramer(c.output, bufio.NewReaderSize(socket, 1<<16))
	c.framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	// A bufio.Writer keeps its first error, so it is enough to check Flush.
	c.output.WriteString(http2.ClientPreface)
	c.framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: receiveWindow})
	c.framer.WriteWindowUpdate(0, receiveWindow)
	stopOn(c.output.Flush())
	c.receive() // the server's settings
	go func() {
		for unconfirmed := uint32(0); ; {
			if unconfirmed += c.receive(); unconfirmed > receiveWindow/2 {
				c.write(func() { c.framer.WriteWindowUpdate(0, unconfirmed) })
				unconfirmed = 0
			}
		}
	}()
	return c
}

// send starts a call. The channel receives its result.
func (c *bareConnection) send(headers []hpack.HeaderField, body []byte) chan error {
	done := make(chan error, 1)
	c.write(func() {
		c.block.Reset()
		for _, field := range headers {
			c.encoder.WriteField(field)
		}
		c.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: c.stream, BlockFragment: c.block.Bytes(), EndHeaders: true})
		c.framer.WriteData(c.stream, true, body)
		c.waiting[c.stream] = done
		c.stream += 2
	})
	return done
}

func (c *bareConnection) write(frames func()) {
	c.Lock()
	defer c.Unlock()
	frames()
	stopOn(c.output.Flush())
}

// receive handles one frame, and returns how much of the window it has used.
func (c *bareConnection) receive() uint32 {
	frame, err := c.framer.ReadFrame()
	stopOn(err)
	switch frame := frame.(type) {
	case *http2.DataFrame:
		return frame.Length
	case *http2.MetaHeadersFrame:
		if frame.StreamEnded() {
			c.finish(frame.StreamID, statusOf(frame.Fields))
		}
	case *http2.RSTStreamFrame:
		c.finish(frame.StreamID, fmt.Errorf("stream was reset: %v", frame.ErrCode))
	case *http2.SettingsFrame:
		if !frame.IsAck() {
			c.write(func() { c.framer.WriteSettingsAck() })
		}
	case *http2.PingFrame:
		c.write(func() { c.framer.WritePing(true, frame.Data) })
	}
	return 0
}

func (c *bareConnection) finish(stream uint32, err error) {
	c.Lock()
	defer c.Unlock()
	if done := c.waiting[stream]; done != nil {
		delete(c.waiting, stream)
		done <- err
	}
}

func statusOf(trailers []hpack.HeaderField) error {
	for _, field := range trailers {
		if field.Name == "grpc-status" && field.Value == "0" {
			return nil
		}
	}
	return fmt.Errorf("call failed: %v", trailers)
}
