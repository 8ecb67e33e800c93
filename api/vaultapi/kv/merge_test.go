package kv

import (
	"runtime"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/vaultapi/wire"
)

func TestMerge(t *testing.T) {
	for _, c := range []struct{ target, patch, want string }{
		// RFC 7396, appendix A
		{`{"a":"b"}`, `{"a":"c"}`, `{"a":"c"}`},
		{`{"a":"b"}`, `{"b":"c"}`, `{"a":"b","b":"c"}`},
		{`{"a":"b","b":"c"}`, `{"a":null}`, `{"b":"c"}`},
		{`{"a":{"b":"c"}}`, `{"a":{"b":"d","c":null}}`, `{"a":{"b":"d"}}`},
		{`{"a":[{"b":"c"}]}`, `{"a":[1]}`, `{"a":[1]}`},
		{`{"a":"b"}`, `["c"]`, `["c"]`},
		{`{"a":"foo"}`, `"bar"`, `"bar"`},
		{`{"e":null}`, `{"a":1}`, `{"a":1,"e":null}`},
		{`[1,2]`, `{"a":"b","c":null}`, `{"a":"b"}`},
		{`{}`, `{"a":{"bb":{"ccc":null}}}`, `{"a":{"bb":{}}}`},
		// a missing or malformed target, and white space
		{``, `{"a":1}`, `{"a":1}`},
		{`{"b":`, `{"a":1}`, `{"a":1}`},
		{" {\"a\" :\n{\"b\" : 1} , \"c\": 2 }", "{ \"a\"\t: { \"d\": 3 }, \"c\" : null }", `{"a":{"b":1,"d":3}}`},
		// values keep their text, and untouched objects keep their order
		{
			`{"n":1.50,"o":{"z":1,"a":"\u00e9"}}`, `{"p":[{"z":null,"a":"<"}]}`,
			`{"n":1.50,"o":{"z":1,"a":"\u00e9"},"p":[{"z":null,"a":"<"}]}`,
		},
	} {
		if got := strings.TrimSpace(string(merge([]byte(c.target), []byte(c.patch)))); got != c.want {
			t.Errorf("merge(%s, %s) = %s, want %s", c.target, c.patch, got, c.want)
		}
	}
}

// The test is not parallel, because it reads the allocation counter of the whole process.
func TestMergeCostDoesNotGrowWithDepth(t *testing.T) {
	allocated := func(depth int) uint64 {
		nest := func(key string) []byte {
			leaf := `{"` + key + `":"` + strings.Repeat("x", 256<<10) + `"}`
			return []byte(strings.Repeat(`{"a":`, depth-1) + leaf + strings.Repeat("}", depth-1))
		}
		target, patch := nest("old"), nest("new")
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		merged := merge(target, patch)
		runtime.ReadMemStats(&after)
		if len(merged) < 512<<10 {
			t.Fatalf("depth %d: the result has %d bytes, want both values", depth, len(merged))
		}
		return after.TotalAlloc - before.TotalAlloc
	}
	if flat, deep := allocated(1), allocated(wire.MaxDepth); deep > 2*flat {
		t.Errorf("allocated %d bytes at depth %d, and %d bytes at depth 1", deep, wire.MaxDepth, flat)
	}
}
