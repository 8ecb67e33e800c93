package configfile_test

import (
	"bytes"
	"encoding/json"
	"flag"
	"math/rand/v2"
	"os/exec"
	"strings"
	"testing"

	"github.com/hizo/hizo/cmd/hizo/internal/configfile"
)

var allParsers = flag.Bool("all-parsers", false, "require PyYAML and OmegaConf, and try more values")

const ref = "hizo://ml/db#password"

func render(format configfile.Format, text, value string) (string, error) {
	f, err := configfile.Parse("f", format, strings.ReplaceAll(text, "REF", ref))
	if err != nil {
		return "", err
	}
	out, err := f.Render(func(configfile.Use) ([]byte, bool) { return []byte(value), true })
	return string(out), err
}

func TestOtherBytesStay(t *testing.T) {
	for _, c := range []struct{ format, text, want string }{
		{"yaml", "\ufeffü:   &a !!str REF  # REF\r\nb: [ 'REF',1 ]", "\ufeffü:   &a !!str \"p@\"  # REF\r\nb: [ \"p@\",1 ]"},
		{"yaml", "a: |- # c\n  x://u:{REF}@h\n# d\n---\n- REF\n", "a: \"x://u:p%40@h\" # c\n# d\n---\n- \"p@\"\n"},
		{"omegaconf", "a: ${hizo:A,hizo:v1:x}\nb: ${a}{REF}", "a: ${hizo:A,hizo:v1:x}\nb: \"${a}p@\""},
		{"yaml", "a: x {REF}\u00a0\nb: |\n  REF\n  \t\n\nc: 1", "a: \"x p@\\u00a0\"\nb: \"p@\"\n\nc: 1"},
		{"omegaconf", `a: ${f:'}',{k:\}}} \${ {REF|raw}`, `a: "${f:'}',{k:\\}}} \\${ p@"`},
		{"json", `["${hizo:'ml/db#p'}"]`, `["${hizo:'ml/db#p'}"]`},
		{"ini", "[s]\n# c\rp = REF\rq = ${hizo:addr}", "[s]\n# c\rp = p@\rq = ${hizo:addr}"},
		{"json", `{ "a" :1.50,"b":[ "REF" ] }`, `{ "a" :1.50,"b":[ "p@" ] }`},
		{"toml", "# \"REF\n[t] # '\na  = 'REF' # REF\n", "# \"REF\n[t] # '\na  = \"p@\" # REF\n"},
		{"ini", "; REF\r\n[s]\r\na :  REF \r\nb=x://{REF}@%(a)s", "; REF\r\n[s]\r\na :  p@ \r\nb=x://p%%40@%(a)s"},
	} {
		got, err := render(configfile.Format(c.format), c.text, "p@")
		if want := strings.ReplaceAll(c.want, "REF", ref); got != want || err != nil {
			t.Errorf("%s: got %q, %v, want %q", c.format, got, err, want)
		}
	}
}

// Backslashes of the file stay text if a value puts them next to the file's own interpolation.
func TestBackslashesBeforeAnInterpolation(t *testing.T) {
	got, err := render(configfile.OmegaConf, `a: x\{REF|raw}${b}`, `\`)
	if want := `a: "x\\\\\\\\${b}"`; got != want || err != nil {
		t.Errorf("got %s, %v, want %s", got, err, want)
	}
}

func TestErrorsNameTheLine(t *testing.T) {
	for _, c := range []struct{ format, text, value string }{
		{"yaml", "a: canary\nb: hizo://ml/db", ""},
		{"yaml", "a: 1\nb: canary REF", ""},
		{"yaml", "a: 1\nb: {REF}", ""},
		{"yaml", "a: 1\nb: ${REF}", ""},
		{"yaml", "a: 1\nb: hizo:v1:cut", ""},
		{"yaml", "a: 1\nb: canary hizo:v1:cut", ""},
		{"yaml", "a: 1\nb: canary: x", ""},
		{"yaml", "a: 1\nb: REF", "canary\xff"},
		{"omegaconf", "a: 1\nb: REF", "???"},
		{"omegaconf", "a: 1\nb: REF", `\???`},
		{"omegaconf", "a: 1\nb: ${oc.env:NOPE,{REF}}", ""},
		{"omegaconf", "a: 1\nb: ${oc.env:NOPE,'}{REF}'}", ""},
		{"omegaconf", "a: 1\nb: \\\\${f:${a},{k:\\}},{REF}}", ""},
		{"yaml", "a: 1\nb: ${NOPE:-{REF}}", ""},
		{"yaml", "a: 1\nb: ${hizo:v1:cut}", ""},
		{"yaml", "a: 1\nb: ! REF", ""},
		{"yaml", "a:\n|\n  REF\nb: REF", ""}, // in the first column, a string in quotes would be a key
		{"yaml", "a: 1\nb: &x !!int REF", ""},
		{"yaml", "a: 1\rb: canary REF", ""},
		{"toml", "\na = \"${hizo:v1:cut}\"", ""},
		{"toml", "\na = \"${hizo:'ml/db#p'}\"", ""},
		{"ini", "[s]\na = ${hizo.reveal:A,hizo:v1:x}", ""},
		{"ini", "[s]\na = %({REF})s", ""},
		{"json", "{\n\"REF\": 1}", ""},
		{"json", "{\n\"a\": canary}", ""},
		{"toml", "\na = REF", ""},
		{"toml", "\n[\"REF\"]", ""},
		{"toml", "\na = \"REF", ""},
		{"ini", "[s]\nREF", ""},
		{"ini", "[s]\na = REF", "canary\n"},
	} {
		_, err := render(configfile.Format(c.format), c.text, c.value)
		if err == nil || !strings.HasPrefix(err.Error(), "f:2: ") || strings.Contains(err.Error(), "canary") {
			t.Errorf("%s %q: %v", c.format, c.text, err)
		}
	}
}

// readBack checks that each file has the expected value at s.a, and that s.z is intact.
const readBack = `
import configparser, io, json, sys
def ini(parser):
    def load(text):
        p = parser()
        p.read_file(io.StringIO(text, newline=None))
        return p
    return load
def parser(name):
    if name == "yaml":
        import yaml
        return yaml.safe_load
    if name == "omegaconf":
        from omegaconf import OmegaConf
        return OmegaConf.create
    if name == "toml":
        import tomllib
        return tomllib.loads
    return {"json": json.loads, "ini": ini(configparser.ConfigParser), "ini-raw": ini(configparser.RawConfigParser)}[name]
try:
    load = parser(sys.argv[1])
except ImportError:
    sys.exit(77)
for text, want in json.load(sys.stdin.buffer):
    s = load(text)["s"]
    got = s["a"] if isinstance(s["a"], str) else s["a"][0]
    assert (got, s["z"]) == (want, "end"), ascii((text, got, want))
`

// Python's usual parser of each format reads back arbitrary values, from every kind of string.
func TestPythonReadsValuesBack(t *testing.T) {
	if _, err := exec.LookPath("python3"); err != nil && !*allParsers {
		t.Skip("needs python3")
	}
	// Each case is a file, and the expected value with V for the secret.
	yaml := [][2]string{
		{"s:\n  a: REF # c\n  z: end", "V"}, {"s: {a: [REF], z: end}", "V"},
		{"s:\r\n  a: &x\r\n    'it''s {REF|raw}{REF|raw}'\r\n  z: end", "it's VV"},
		{"s:\n  a: \"\\t{REF|raw}\\\n   x\"\n  z: end", "\tVx"}, {"s:\n  a: x\n   {REF|raw}\n  z: end", "x V"},
		{"s:\n  a: |+ # c\n    x\n     {REF|raw} \n\n  z: end", "x\n V \n\n"}, {"s:\n  a: >\n    REF\n  z: end", "V"},
		{"s:\n  a: |\n    x{REF|raw}\u00a0\n    \t\n  z: end", "xV\u00a0\n\t\n"},
	}
	ini := [][2]string{
		{"[s]\na = REF\nz = end", "V"}, {"[s]\r\n  a: x{REF|raw}y\r\n  z = end", "xVy"},
		{"[s]\na = x\n# c\n    REF\nz = end", "x\nV"},
	}
	pieces := append(strings.Split("a0 \t\n\r\"'\\#;:=%${}[],&*!|>-?~\x00\x1c\x7f\u0085\u00a0\u2028\ufeff\uffffü😀", ""),
		"${", `\${`, "%(z)s", `"""`, "'''", "null", "true", "1e3", "---", "\n[s]", "\nz = x", ref)
	for format, cases := range map[configfile.Format][][2]string{
		"yaml": yaml, "ini-raw": ini,
		"omegaconf": append([][2]string{{"s:\n  a: ${s.z}{REF|raw}${s.z}\n  z: end", "endVend"}}, yaml...),
		"ini":       append([][2]string{{"[s]\na = %%{REF|raw}%(z)s\nz = end", "%Vend"}}, ini...),
		"json":      {{`{"s": {"a": "REF", "z": "end"}}`, "V"}, {`{"s":{"a":["\"{REF|raw}"],"z":"end"}}`, `"V`}},
		"toml": {
			{"[s]\na = \"REF\" # c\nz = 'end'", "V"}, {`s = {a = ['\{REF|raw}'], z = "end"}`, `\V`},
			{"[s]\r\na = \"\"\"\r\n\\u00fc\\\r\n  {REF|raw}\"\"\"\"\r\nz = 'end'", `üV"`},
			{"[s]\na = '''\n'\n{REF|raw}'''\nz = 'end'", "'\nV"},
		},
	} {
		t.Run(string(format), func(t *testing.T) {
			random, count := rand.New(rand.NewPCG(1, 2)), 300
			if *allParsers {
				count = 1000
			}
			var files [][2]string
			for i := range count {
				value, c := "", cases[i%len(cases)]
				for range random.IntN(7) {
					value += pieces[random.IntN(len(pieces))]
				}
				text, err := render(format, c[0], value)
				if err == nil {
					files = append(files, [2]string{text, strings.ReplaceAll(c[1], "V", value)})
				} else if !strings.Contains(err.Error(), "INI cannot hold") {
					t.Fatalf("%q with %q: %v", c[0], value, err)
				}
			}
			input, err := json.Marshal(files)
			if err != nil || len(files) < count/2 {
				t.Fatalf("%d files, %v", len(files), err)
			}
			python := exec.Command("python3", "-c", readBack, string(format))
			python.Stdin = bytes.NewReader(input)
			out, err := python.CombinedOutput()
			if python.ProcessState.ExitCode() == 77 && !*allParsers {
				t.Skip("the parser is not installed: run make e2e SUITE=dotenv")
			}
			if err != nil {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}
