package redis

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/hizo/hizo/transport/outbound"
)

// This file implements the RESP2 protocol
// (https://redis.io/docs/latest/develop/reference/protocol-spec/), with size limits on each reply.
// redigo's connection type is not used because it has no such limits.

const (
	maxReply    = 2 << 20 // memory for one reply, in bytes
	maxMatches  = 1000    // lines that are kept of a reply to CLIENT LIST
	elementSize = 48      // memory that each element of a reply is charged, in bytes
	maxDepth    = 8       // nesting of arrays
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
	reader := replyReader{in: r.in, left: maxReply, reserve: r.reserve, match: r.match}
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
	in      *bufio.Reader        // its buffer size limits the length of a line
	left    int                  // memory that the rest of the reply may take, in bytes
	reserve func(size int) error // see target.Reserve
	// If match is set, a reply that is a bulk string can have any length. It is returned as the list
	// of its first matching lines.
	match func(line string) bool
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
	if err := r.reserve(elementSize + len(raw) + splitSize(raw)); err != nil {
		return nil, err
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
	case kind == '$' && depth == 0 && r.match != nil:
		return r.readMatches(n)
	case n > int64(r.left):
		return nil, outbound.ErrTooLarge
	case kind == '$':
		r.left -= int(n)
		if err := r.reserve(int(n)); err != nil {
			return nil, err
		}
		data := make([]byte, n+2) // the string ends in CR LF
		_, err := io.ReadFull(r.in, data)
		return data[:n], cmp.Or(err, r.reserve(splitSize(data)))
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

// readMatches reads a bulk string of n bytes, and returns up to maxMatches matching lines. A line
// of more than 4 KiB counts as several lines.
func (r *replyReader) readMatches(n int64) (any, error) {
	list := []any{}
	for lines := bufio.NewReader(io.LimitReader(r.in, n)); ; {
		raw, err := lines.ReadSlice('\n')
		if err != nil && err != io.EOF && !errors.Is(err, bufio.ErrBufferFull) {
			return nil, err
		}
		if line := string(raw); len(list) < maxMatches && r.match(line) {
			if err := r.reserve(elementSize + len(line)); err != nil {
				return nil, err
			}
			list = append(list, line)
		}
		if err == io.EOF {
			_, err := r.in.Discard(len("\r\n")) // fails if the string was cut off
			return list, err
		}
	}
}

// splitSize estimates the bytes that callers need to copy a string and to split it into words.
func splitSize(text []byte) int {
	size := 2 * len(text)
	for _, b := range text {
		if b <= ' ' || b > '~' || b == ',' {
			size += 32
		}
	}
	return size
}
