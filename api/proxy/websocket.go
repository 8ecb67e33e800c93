package proxy

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// Parts of the first byte of a WebSocket frame (RFC 6455, section 5.2).
const (
	wsFinal        = 0x80
	wsReserved     = 0x70 // used by extensions such as compression, which the proxy never negotiates
	wsOpcode       = 0x0f
	wsContinuation = 0x00
	wsText         = 0x01
	wsControl      = 0x08 // set in the opcodes of close, ping and pong
)

var errFrame = errors.New("the server has sent an invalid WebSocket frame")

func isWebSocket(header http.Header) bool {
	return httpguts.HeaderValuesContainsToken(header["Upgrade"], "websocket")
}

// allowsWebSocket reports whether a job may open a WebSocket at a path for which GET is already
// allowed. Unlike a normal GET, a WebSocket can change data, so a broad rule such as "GET /**" is
// enough only if POST is also allowed at that path.
func (h *httpAPI) allowsWebSocket(path string) bool {
	rules, broad := slices.Clone(h.rules), false
	for _, p := range h.presets {
		rules = append(rules, p.rules...)
	}
	for _, r := range rules {
		if r.allows(http.MethodGet, path) {
			if broad = strings.HasSuffix(r.path, "**"); !broad {
				break
			}
		}
	}
	return !broad || h.allows(http.MethodPost, path)
}

// relayWebSocket forwards a 101 response, and then relays frames until either side closes.
func (x *exchange) relayWebSocket(resp *http.Response) error {
	server, ok := resp.Body.(io.ReadWriter)
	if !ok || !isWebSocket(x.out.Header) || !isWebSocket(resp.Header) ||
		resp.Header.Get("Sec-Websocket-Extensions") != "" {
		return errors.New("the server has switched to a protocol or an extension that the broker did not request")
	}
	header := x.responseHeader(resp.Header)
	header["Connection"], header["Upgrade"] = []string{"Upgrade"}, []string{"websocket"}
	conn, job, err := http.NewResponseController(x.w).Hijack()
	if err != nil {
		return err
	}
	x.started = true
	// Write errors can be ignored here, because bufio.Writer returns them again from Flush.
	_, _ = job.WriteString("HTTP/1.1 101 Switching Protocols\r\n")
	_ = header.Write(job)
	_, _ = job.WriteString("\r\n")
	if err := job.Flush(); err != nil {
		return err
	}

	ctx, jobGone := context.WithCancel(x.ctx)
	defer context.AfterFunc(ctx, func() { resp.Body.Close() })()
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer jobGone()
		_, _ = io.Copy(server, job) // the job's frames need no inspection; any error ends the session
	}()
	err = (&wsRelay{exchange: x, from: bufio.NewReader(server), to: conn}).relay()
	if ctx.Err() != nil || err == io.EOF {
		err = nil
	}
	conn.Close()
	resp.Body.Close()
	<-done
	return err
}

// wsRelay copies WebSocket frames from the server to the job. It searches whole messages for the
// API key, because the key can span several frames. In text and control frames, it masks the key.
// If a binary message contains the key, it closes the connection instead, because masking could
// corrupt stored data.
type wsRelay struct {
	*exchange
	from *bufio.Reader
	to   net.Conn

	first byte  // first byte of the current data frame
	left  int64 // unread bytes of its payload
}

func (r *wsRelay) relay() error {
	for {
		if err := r.nextDataFrame(); err != nil {
			return err
		}
		if r.first&wsOpcode == wsContinuation {
			return errFrame
		}
		if err := r.copyMessage(); err != nil {
			return err
		}
	}
}

// nextDataFrame reads the header of the next data frame. It forwards any control frames that
// precede that frame.
func (r *wsRelay) nextDataFrame() error {
	for {
		var head [10]byte
		if _, err := io.ReadFull(r.from, head[:2]); err != nil {
			return err
		}
		first, length := head[0], int64(head[1])
		if extra := map[int64]int{126: 2, 127: 8}[length]; extra > 0 {
			if _, err := io.ReadFull(r.from, head[len(head)-extra:]); err != nil {
				return err
			}
			length = int64(binary.BigEndian.Uint64(head[2:]))
		}
		if first&wsReserved != 0 || head[1] > 127 || length < 0 || first&wsControl != 0 && length > 125 {
			return errFrame // a second byte above 127 marks an XOR-masked payload, which only clients send
		}
		if first&wsControl == 0 {
			r.first, r.left = first, length
			return nil
		}
		payload := make([]byte, length)
		r.masked = false // each message is reported
		if _, err := io.ReadFull(r.from, payload); err != nil {
			return err
		}
		if err := r.write(frameHeader(first, length), []byte(r.scrubText(string(payload)))); err != nil {
			return err
		}
	}
}

// Read reads the payload of the current message, across its frames.
func (r *wsRelay) Read(b []byte) (n int, err error) {
	if r.left == 0 && r.first&wsFinal == 0 {
		if err = r.nextDataFrame(); err == nil && r.first&wsOpcode != wsContinuation {
			err = errFrame
		}
	}
	if err == nil && r.left > 0 {
		n, err = r.from.Read(b[:min(int64(len(b)), r.left)])
		r.left -= int64(n)
	}
	if r.left == 0 && r.first&wsFinal != 0 && (err == nil || err == io.EOF) {
		return n, io.EOF
	} else if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// copyMessage copies one message to the job. The header of the message's first frame must already
// have been read. A single-frame message stays a single frame. A multi-frame message may be split
// at different points, which RFC 6455, section 5.4 allows.
func (r *wsRelay) copyMessage() error {
	opcode, found := r.first&wsOpcode, r.withhold
	if r.masked = false; opcode == wsText {
		found = r.reportMask
	}
	fragmented, header := r.first&wsFinal == 0, frameHeader(r.first, r.left)
	err := r.scrub.Copy(writerFunc(func(b []byte) (int, error) {
		if fragmented {
			header, opcode = frameHeader(opcode, int64(len(b))), wsContinuation
		}
		err := r.write(header, b)
		header = nil
		return len(b), err
	}), r, found)
	if fragmented {
		header = frameHeader(wsFinal|opcode, 0)
	}
	if err != nil || header == nil {
		return err
	}
	return r.write(header, nil)
}

func (r *wsRelay) write(header, payload []byte) error {
	if _, err := (&net.Buffers{header, payload}).WriteTo(r.to); err != nil {
		return fmt.Errorf("write to the job: %w", err)
	}
	return nil
}

func frameHeader(first byte, length int64) []byte {
	switch {
	case length < 126:
		return []byte{first, byte(length)}
	case length < 1<<16:
		return binary.BigEndian.AppendUint16([]byte{first, 126}, uint16(length))
	}
	return binary.BigEndian.AppendUint64([]byte{first, 127}, uint64(length))
}
