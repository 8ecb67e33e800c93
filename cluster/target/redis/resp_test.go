package redis

import (
	"bufio"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/gomodule/redigo/redis"

	"github.com/hizo/hizo/transport/outbound"
)

func TestRepliesAreBounded(t *testing.T) {
	read := func(text string) (any, error) {
		return (&replyReader{in: bufio.NewReader(strings.NewReader(text)), left: 1000}).read(0)
	}
	got, err := read("*6\r\n+OK\r\n-ERR x\r\n:-7\r\n$2\r\nab\r\n$-1\r\n*0\r\n")
	want := []any{"OK", redis.Error("ERR x"), int64(-7), []byte("ab"), nil, []any{}}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %#v, %v", got, err)
	}
	half := "$500\r\n" + strings.Repeat("x", 500) + "\r\n"
	for name, tt := range map[string]struct {
		text string
		want error
	}{
		"long string":   {"$1001\r\n", outbound.ErrTooLarge},
		"long array":    {"*1001\r\n", outbound.ErrTooLarge},
		"many elements": {"*100\r\n" + strings.Repeat(":1\r\n", 100), outbound.ErrTooLarge},
		"many strings":  {"*2\r\n" + half + half, outbound.ErrTooLarge},
		"long line":     {"+" + strings.Repeat("x", 5000), bufio.ErrBufferFull},
		"deep nesting":  {strings.Repeat("*1\r\n", maxDepth+2), errMalformed},
	} {
		if _, err := read(tt.text); !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", name, err, tt.want)
		}
	}
}

func FuzzReply(f *testing.F) {
	f.Add("*2\r\n$2\r\nab\r\n:1\r\n")
	f.Fuzz(func(_ *testing.T, text string) {
		_, _ = (&replyReader{in: bufio.NewReader(strings.NewReader(text)), left: 1000}).read(0)
	})
}
