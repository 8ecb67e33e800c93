package redis

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/hizo/hizo/transport/outbound"
)

// This file speaks RESP2 (https://redis.io/docs/latest/develop/reference/protocol-spec/), with
// limits on each reply. The connection type of redigo has no such limits.

const (
	maxReply       = 2 << 20  // memory for one reply, in bytes
	maxClientsList = 32 << 20 // the same for CLIENT LIST, which has a line for each connection
	elementSize    = 48       // memory that each element of a reply is charged, in bytes
	maxDepth       = 8        // nesting of arrays
)

var errMalformed = errors.New("the reply is malformed")

// exchange sends a command and returns its reply, in the types that redigo's helpers accept. An
// error reply is returned as a redis.Error. After any other error the connection is closed.
func (r *connection) exchange(command string, args ...any) (any, error) {
	out := fmt.Appendf(nil, "*%d\r\n", 1+len(args))
	for _, arg := range append([]any{command}, args...) {
		text := fmt.Sprint(arg)
		out = fmt.Appendf(out, "$%d\r\n%s\r\n", len(text), text)
	}
	defer clear(out) // AUTH has a password
	reader := replyReader{in: r.in, left: maxReply}
	if command == "CLIENT" {
		reader.left = maxClientsList
	}
	var reply any
	err := r.conn.SetDeadline(time.Now().Add(ioTimeout))
	if err == nil {
		_, err = r.conn.Write(out)
	}
	if err == nil {
		reply, err = reader.read(0)
	}
	if err != nil {
		_ = r.conn.Close() // the rest of this reply must not be taken for the next one
		return nil, err
	}
	if e, ok := reply.(redis.Error); ok {
		return nil, e
	}
	return reply, nil
}

// replyReader reads one reply.
type replyReader struct {
	in   *bufio.Reader // its buffer size limits the length of a line
	left int           // memory that the rest of the reply may take, in bytes
}

func (r *replyReader) read(depth int) (any, error) {
	raw, err := r.in.ReadSlice('\n')
	if err != nil {
		return nil, err
	}
	line, ok := strings.CutSuffix(string(raw), "\r\n")
	if !ok || line == "" || depth > maxDepth {
		return nil, errMalformed
	}
	if r.left -= len(line) + elementSize; r.left < 0 {
		return nil, outbound.ErrTooLarge
	}
	kind, text := line[0], line[1:]
	n, err := strconv.ParseInt(text, 10, 64)
	switch {
	case kind == '+':
		return text, nil
	case kind == '-':
		return redis.Error(text), nil
	case err != nil || !strings.ContainsRune(":$*", rune(kind)):
		return nil, errMalformed
	case kind == ':':
		return n, nil
	case n < 0:
		return nil, nil
	case n > int64(r.left):
		return nil, outbound.ErrTooLarge
	case kind == '$':
		r.left -= int(n)
		data := make([]byte, n+2) // the string ends in CR LF
		_, err := io.ReadFull(r.in, data)
		return data[:n], err
	}
	list := []any{}
	for range n {
		element, err := r.read(depth + 1)
		if err != nil {
			return nil, err
		}
		list = append(list, element)
	}
	return list, nil
}
