package membership

import (
	"bytes"
	"testing"

	"github.com/hizo/hizo/cluster/internal/directory"
)

func FuzzParseJoinToken(f *testing.F) {
	good := JoinToken{
		cluster: [16]byte{1}, Secret: [32]byte{2}, members: []directory.Peer{{Addr: "127.0.0.1:1", Key: [32]byte{3}}},
	}.Text()
	f.Add(good)
	f.Add(good[:len(good)-1])
	f.Add(good[:20] + "\n" + good[20:])
	f.Add(joinPrefix)
	f.Fuzz(func(t *testing.T, text string) {
		token, err := ParseJoinToken(text)
		if err != nil {
			return
		}
		again, err := ParseJoinToken(token.Text())
		if err != nil || again.Text() != token.Text() || len(token.members) == 0 ||
			len(token.members) > maxTokenMembers {
			t.Fatalf("%q is taken for %+v, %v", text, token, err)
		}
		if trimmed := text[len(text)-len(token.Text()):]; len(text) == len(token.Text()) && trimmed != token.Text() {
			t.Fatalf("%q has another text %q", text, token.Text())
		}
	})
}

func TestNodeNames(t *testing.T) {
	for name, ok := range map[string]bool{
		"n1": true, "node-1.rack_2": true, "a": true,
		"": false, "N1": false, "-a": false, "a-": false, "a.": false, "a..b": false, "a/b": false,
		"a b": false, "ä": false,
		string(bytes.Repeat([]byte{'a'}, 64)): true, string(bytes.Repeat([]byte{'a'}, 65)): false,
	} {
		if isNodeName(name) != ok {
			t.Errorf("%q: %v", name, !ok)
		}
	}
}
