package mask_test

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/cmd/hizo/internal/mask"
)

// Every width and every way to break a line leaves nothing of the value, and keeps all other text.
func TestWrappedValues(t *testing.T) {
	strip := strings.NewReplacer(mask.Replacement, "", " ", "") // a space at a line's end can belong to the value
	for _, value := range []string{"QZ7XK9WJ", "QZ7X-K9WJ/VB8N+MH6G_FD5S.AP4O!IU7Y", "QZ7X K9WJ VB8N"} {
		p := setOf([]byte(value))
		for _, gap := range []string{
			"\n", "\r\n", "\n      ", "   train.py:12\n     ", " │\n│ ", "│\n│", "\n[rank0] ", "\\\n  ", "'\n '",
			"\x1b[0m \x1b]8;id=1;file:///a.py\x1b\\a.py\x1b]8;;\x1b\\\n  \x1b[1;32m",
			"\x1b[0m", "\x1b[m\x1b[K", "\x1b(B", "\x1b]0;title\a",
		} {
			for width := 1; width < len(value); width++ {
				var pieces []string
				for piece := range slices.Chunk([]byte(value), width) {
					if strings.Contains(gap, "\n") {
						piece = []byte(strings.TrimSpace(string(piece)))
					}
					if len(piece) > 0 {
						pieces = append(pieces, string(piece))
					}
				}
				text := "key=" + strings.Join(pieces, gap) + " done\n"
				want := "key="
				for _, piece := range pieces[1:] {
					if piece[0] == '/' { // a backslash before it can be JSON's escape of the slash
						want += strings.TrimPrefix(gap, `\`)
					} else {
						want += gap
					}
				}
				want += " done\n"
				for _, size := range []int{1, len(text)} {
					got := through(t, p, text, size)
					if strip.Replace(got) != strip.Replace(want) {
						t.Fatalf("%q in chunks of %d: %q", text, size, got)
					}
				}
			}
		}
	}
}

func TestPartsOfValues(t *testing.T) {
	const account = `{"type":"service_account","project_id":"my-project","token_uri":"https://example.com/token",` +
		`"private_key":"-----BEGIN-----\nMIIEvQIBAD\n","more":[{"pin":123456,"vendor":"k-81726354"}],` +
		`"url":"redis://:inner-pw@cache"}`
	for _, c := range []struct{ value, in, want string }{
		{account, "-----BEGIN-----\nMIIEvQIBAD\n", "****"},
		{account, "123456 k-81726354 inner-pw", "**** **** ****"},
		{account, "service_account my-project https://example.com/token", ""},
		{"postgres://train:p%40ss!w@db.example.com/iris", "p%40ss!w p@ss!w", "**** ****"},
		{"postgres://train:p%40ss!w@db.example.com/iris", "train at db.example.com/iris", ""},
		{"https://0123456789abcdefgh@example.com/a.git", "0123456789abcdefgh", "****"},
		{"https://example.com/a?sv=2024&sig=ab%2Bcd", "2024 ab+cd", "2024 ****"},
		{"https://example.com/hooks/T0/a1b2c3d4e5f6g7h8i9j0k1", "a1b2c3d4e5f6g7h8i9j0k1", "****"},
		{"host=db01 password='two words'", "db01 two words", "db01 ****"},
		{"Server=db01;Pwd=hunter2;", "db01 hunter2", "db01 ****"},
		{"sk-a1b2c3d4e5f6g7h8i9j0k1l2m3n4", "<2c3d4e5f6g7h8i9j0…>", "<****…>"},
		{"test", "late start\nat last, an\nestimate", ""},
	} {
		if c.want == "" {
			c.want = c.in
		}
		for _, size := range []int{1, len(c.in)} {
			if got := through(t, setOf([]byte(c.value)), c.in, size); got != c.want {
				t.Errorf("%s: got %q, want %q", c.value, got, c.want)
			}
		}
	}
}

type writes chan string

func (w writes) Write(b []byte) (int, error) {
	w <- string(b)
	return len(b), nil
}

// A line that ends like the start of a value is not held back until the next line arrives.
func TestCopyReleasesLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		defer w.Close()
		out := make(writes, 100)
		var set mask.Set
		set.Put("", []byte("hunter2-hunter3"))
		go func() { _ = set.Copy(out, r) }()
		for _, step := range []struct {
			in    string
			pause time.Duration
			want  string
		}{
			{"epoch\n", 0, "epoch\n"},
			{"a hunter\n", 0, "a "},
			{"2-hunter3.\n", 0, "****\n****.\n"},
			{"a hunter\n", time.Second, "a hunter\n"},
			{"2-hunter3.\n", 0, "****.\n"},
		} {
			fmt.Fprint(w, step.in)
			time.Sleep(step.pause)
			synctest.Wait()
			got := ""
			for len(out) > 0 {
				got += <-out
			}
			if got != step.want {
				t.Errorf("after %q: got %q, want %q", step.in, got, step.want)
			}
		}
	})
}
