package dotenv_test

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/hizo/hizo/cmd/hizo/internal/dotenv"
	"github.com/hizo/hizo/cmd/hizo/internal/secretfile"
)

var (
	files  = flag.Int("files", 0, "generate this many files, and read them with the real programs")
	seed   = flag.Uint64("seed", 1, "seed for the generated files")
	update = flag.Bool("update", false, "with -files, rewrite "+recorded)
)

// recorded holds the verdicts of python-dotenv 1.2.4, Docker Compose 5.5.1 and bash 5.2 on the
// listed files and on the first generated ones. The tests of the Python package read it too.
const recorded = "testdata/verdicts.jsonl"

// environment is what all readers inherit.
var environment = map[string]string{"OUTER": "outer", "BLANK": "", "B": "inherited"}

// verdict says how the real programs read a file.
type verdict struct {
	File string `json:"file"`
	// Values is set if python-dotenv and Docker Compose agree, and Agree is true if bash does too.
	Values map[string]string `json:"values"`
	Agree  bool              `json:"agree,omitempty"`
	// Export is the value of A, if `hizo secret export --dotenv` wrote the file.
	Export *string `json:"export,omitempty"`
}

// quiet lists files on which the three programs agree, and which must cause no warning.
var quiet = []string{
	// FastAPI's project template, Laravel and RAGFlow build URLs from earlier lines.
	"PW=s3cret\nURL=postgresql://app:${PW}@db/app\n",
	"A=${UNSET:-default}\nC=\"${OUTER:-default} ${A}\"\n",
	"A=#not-a-comment\nC=a#b # a comment\n",
	"export A='two\nlines $x \\n'\nC=\"a \\\"b\\\" \\\\ \\q 5$\"\nD=\n",
	"A=1\nC=${A}${A}\n  # a comment\n\nD=ü==",
}

// listed are the other files that were written by hand.
var listed = []string{
	"A=x\u2028\n", "A=x\r",
	"A=1\nA=2\n", // Hugging Face's chat-ui sets a name twice
	"MY-KEY=1\na.b=1\n", "A=${UNSET}\n", "A=${C}\nC=1\n", "B=1\nA=${B}\n", "A=pa$word\n", "A=$OUTER/x\n",
	"A=${BLANK:-x}\n", "A='${OUTER}'\n", "A= # a comment\n", "A = 1\n", "A=two words\n", "A=\"a\\nb\"\n",
	"\ufeffA=1\r\nC='a\r\nb'\r\n", "A='it\\'s'\n", "A='it'\\''s'\n", "A='C:\\dir\\'\n", "ALONE\nA=1\n",
	"[default]\nA=1\n", "UID=1000\n", "A=${UNSET:?}\n", "export A={a,b}\n", "A=~/x\n", "A=\"x\"#y\n",
}

// generate returns the listed files and n random ones, of which a fifth are exports. Most random
// files have at most one unusual part, so that a warning about one part does not cover for another.
func generate(t *testing.T, n int) (out []verdict) {
	r := rand.New(rand.NewPCG(*seed, 0))
	pick := func(usual []string, unusual ...string) string {
		if r.IntN(12) == 0 {
			usual = unusual
		}
		return usual[r.IntN(len(usual))]
	}
	special := strings.Fields(`# $ $$ $1 $OUTER $UNSET $A ${ } { {a,b} ${} ${#A} ${A:1} ${a.b} ${UNSET} ${BLANK} ${B}
		${C} ${BLANK:-d} ${UNSET-d} ${BLANK-d} ${OUTER:+d} ${BLANK+d} ${OUTER:?} ${UNSET:?} ${BLANK?} ${UNSET:-}
		${UNSET:-${OUTER}} ${OUTER:-${A}} ${UNSET:-$OUTER} ${UNSET:-{d}} ${OUTER:-{d}} ${UNSET:-~} ${UNSET:-'d'}
		${UNSET:-a:b-c+d?} ${UNSET:- ${UNSET:=d} $(x) $[1] \ \\ \n \t \r \a \v \q \0101 \x41 \$ \${A} \' \" \# ' " ''
		"" ` + "` \\` `x` ; & | < > ( ) * ? [ ] ~ :~ ! % = , .. : - + @ ^ ü")
	special = append(special, " ", " #", "\t", "\t#", "\n", "\\\n", "\r", "\r\n", "\u00a0", "\f", "\x01", "\u2028")
	text := func(usual ...string) (s string) {
		for range r.IntN(4) {
			if r.IntN(3) == 0 {
				s += special[r.IntN(len(special))]
			} else {
				s += usual[r.IntN(len(usual))]
			}
		}
		return s
	}
	for _, file := range slices.Concat(quiet, listed) {
		out = append(out, verdict{File: file})
	}
	for i := range n {
		if i%5 == 0 {
			value := text("canary", "'", `\`, "$") + text("canary", "`", `"`)
			file, _, err := secretfile.Secret{Fields: map[string][]byte{"A": []byte(value)}}.Dotenv()
			if err != nil {
				t.Fatalf("export of %q: %v", value, err)
			}
			out = append(out, verdict{File: string(file), Export: &value})
			continue
		}
		file := pick([]string{"", "", "A=canary\n"}, "# it's\n", "\n", "A=\n", "B=canary\n", "A='$OUTER \\'\n", "A\n")
		quote := pick([]string{"", "'", `"`}, "", `"`)
		file += pick([]string{"", "", "export "}, " ", "\t", "export\t", "export  ", "\f") +
			pick([]string{"C"}, "A", "B", "c_1", "MY-KEY", "a.b", "1C", "export", "exported") +
			pick([]string{"="}, " =", "= ", "=\t", "==", ": ", "+=") +
			quote + text("canary", "x/y", "${OUTER}", "${A:-d}") + quote +
			pick([]string{"\n", "\n", "", " # it's\n", "\nD=${C:-d}\n"},
				" \n", "#c\n", "\t# c\n", "\r\n", ";\n", " D=1\n")
		// Only Docker Compose reads "NAME: VALUE". It must not agree with the others by chance,
		// because the line repeats an earlier value.
		out = append(out, verdict{File: strings.NewReplacer("A: ", "C: ", "B: ", "C: ").Replace(file)})
	}
	return out
}

// reading is the result of one of Hizo's readers. Values is nil if the file was rejected.
type reading struct {
	Values   map[string]string
	Messages []string
}

func readInGo(file string) reading {
	f, err := dotenv.Parse(file, environment, nil)
	if err != nil {
		return reading{Messages: []string{err.Error()}}
	}
	got := reading{Values: map[string]string{}, Messages: f.Warnings}
	for _, v := range f.Variables {
		got.Values[v.Name] = v.Value
	}
	return got
}

// check fails unless Hizo has the values on which the programs agree, and warns where they differ.
func check(t *testing.T, v verdict) {
	t.Helper()
	got := readInGo(v.File)
	switch {
	case v.Values != nil && (got.Values == nil || !maps.Equal(got.Values, v.Values)):
		t.Errorf("%q: got %q, want %q", v.File, got, v.Values)
	case !v.Agree && len(got.Messages) == 0:
		t.Errorf("%q: no warning, although the programs differ", v.File)
	case slices.Contains(quiet, v.File) && len(got.Messages) > 0:
		t.Errorf("%q: needless warning %q", v.File, got.Messages)
	case strings.Contains(strings.Join(got.Messages, ""), "canary") && !strings.Contains(v.File, "\ncanary"):
		t.Errorf("%q: a message has a value: %q", v.File, got.Messages)
	}
	// `hizo secret import` has to detect the format first.
	if f, err := (secretfile.Source{Env: environment}).Parse([]byte(v.File)); len(v.Values) > 0 &&
		(err != nil || !maps.EqualFunc(f.Secrets[""].Fields, v.Values, equalText) || len(f.Notes) < len(got.Messages)) {
		t.Errorf("%q: imported as %q (%v), want %q", v.File, f, err, v.Values)
	}
	if v.Export == nil {
		return
	}
	file, notPortable, _ := secretfile.Secret{Fields: map[string][]byte{"A": []byte(*v.Export)}}.Dotenv()
	if string(file) != v.File || got.Values["A"] != *v.Export || !v.Agree && len(notPortable) == 0 {
		t.Errorf("%q is exported as %q with warnings for %q, and read back as %q; the verdict is for %q",
			*v.Export, file, notPortable, got.Values, v.File)
	}
}

func equalText(b []byte, s string) bool { return string(b) == s }

// TestRecordedVerdicts compares the Go reader with the recorded output of python-dotenv 1.2.4,
// Docker Compose 5.5.1 and bash 5.2.
func TestRecordedVerdicts(t *testing.T) {
	text, err := os.ReadFile(recorded)
	if err != nil {
		t.Fatal(err)
	}
	missing := slices.Concat(quiet, listed)
	for line := range bytes.Lines(text) {
		var v verdict
		if err := json.Unmarshal(line, &v); err != nil {
			t.Fatal(err)
		}
		check(t, v)
		missing = slices.DeleteFunc(missing, func(file string) bool { return file == v.File })
	}
	if len(missing) > 0 {
		t.Errorf("no verdicts for %q: run make e2e SUITE=dotenv ARGS=-update", missing)
	}
}

// TestRealPrograms compares both of Hizo's readers, and its exports, with python-dotenv
// (dotenv_values), Docker Compose (env_file) and bash (set -a; . FILE).
func TestRealPrograms(t *testing.T) {
	if *files == 0 {
		t.Skip("needs python-dotenv and Docker Compose: run make e2e SUITE=dotenv")
	}
	verdicts, dir := generate(t, *files), t.TempDir()
	for i, v := range verdicts {
		if err := os.WriteFile(filepath.Join(dir, fmt.Sprint(i, ".env")), []byte(v.File), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	python := readInPython(t, dir, len(verdicts))
	compose, bash := readInCompose(t, dir, len(verdicts)), readInBash(t, dir, len(verdicts))
	var record bytes.Buffer
	agreed := 0
	for i, v := range verdicts {
		if compose[i] != nil && maps.Equal(python[i].Dotenv, compose[i]) {
			v.Values = compose[i]
			all := maps.Clone(environment)
			maps.Copy(all, v.Values)
			if v.Agree = maps.Equal(all, bash[i]); v.Agree {
				agreed++
			}
		}
		check(t, v)
		if inGo, got := readInGo(v.File), python[i].Hizo; !maps.Equal(got.Values, inGo.Values) ||
			(got.Values == nil) != (inGo.Values == nil) || len(got.Messages) != len(inGo.Messages) {
			t.Errorf("%q: the Python package reads %q, and Go reads %q", v.File, got, inGo)
		}
		if v.Export != nil && bash[i]["A"] != *v.Export && !strings.Contains(*v.Export, "\r\n") {
			t.Errorf("%q: bash reads the export as %q", v.File, bash[i]["A"])
		}
		if i < 600 {
			line, _ := json.Marshal(v)
			record.Write(append(line, '\n'))
		}
	}
	if t.Logf("the programs agree on %d of %d files", agreed, len(verdicts)); agreed < len(verdicts)/4 {
		t.Error("too few files test the values")
	}
	if *update {
		if err := os.WriteFile(recorded, record.Bytes(), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// command prepares a program that runs in dir, and inherits only `environment`.
func command(dir, program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	cmd.Dir = dir
	for name, value := range environment {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	return cmd
}

type pythonReading struct {
	Dotenv map[string]string
	Hizo   reading
}

func readInPython(t *testing.T, dir string, n int) (out []pythonReading) {
	const script = `
import dotenv, json, sys, warnings
from hizo import Invalid, _dotenv
def hizo(path):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        try:
            values = {name: value.reveal() for name, value in _dotenv.load(path, lambda _: {}).items()}
        except Invalid as error:
            return {"Messages": [str(error)]}
    return {"Values": values, "Messages": [str(w.message) for w in caught]}
def real(path):
    return {name: value for name, value in dotenv.dotenv_values(path).items() if value is not None}
json.dump([{"Dotenv": real(f"{i}.env"), "Hizo": hizo(f"{i}.env")} for i in range(int(sys.argv[1]))], sys.stdout)`
	source, _ := filepath.Abs("../../../../api/python/src")
	cmd := command(dir, "python3", "-B", "-c", script, strconv.Itoa(n))
	cmd.Env = append(cmd.Env, "PYTHONPATH="+source+":"+os.Getenv("PYTHONPATH"), "PATH="+os.Getenv("PATH"))
	text, err := cmd.Output()
	if err != nil || json.Unmarshal(text, &out) != nil {
		t.Fatalf("python3: %v: %s", err, stderr(err))
	}
	return out
}

func stderr(err error) []byte {
	if e, ok := err.(*exec.ExitError); ok {
		return e.Stderr
	}
	return nil
}

// readInCompose returns nil for a file that Docker Compose rejects. It reads many files at a time,
// as one service each, and repeats that without any file that an error names.
func readInCompose(t *testing.T, dir string, n int) []map[string]string {
	out, rejected := make([]map[string]string, n), regexp.MustCompile(`failed to read \S*/(\d+)\.env`)
	for first := 0; first < n; first += 40 {
		services := map[string]any{"none": map[string]string{"image": "x"}}
		for i := first; i < min(n, first+40); i++ {
			services[strconv.Itoa(i)] = map[string]string{"image": "x", "env_file": fmt.Sprint(i, ".env")}
		}
		for {
			project, _ := json.Marshal(map[string]any{"name": "x", "services": services})
			cmd := command(dir, "docker-compose", "-f", "-", "config", "--format", "json")
			cmd.Stdin = bytes.NewReader(project)
			text, err := cmd.Output()
			if m := rejected.FindSubmatch(stderr(err)); m != nil {
				delete(services, string(m[1]))
				continue
			}
			var config struct {
				Services map[string]struct{ Environment map[string]string }
			}
			// The output is a Compose file again, so each '$' is doubled.
			if err != nil || json.Unmarshal(bytes.ReplaceAll(text, []byte("$$"), []byte("$")), &config) != nil {
				t.Fatalf("docker-compose: %v: %s", err, stderr(err))
			}
			for name, service := range config.Services {
				if i, err := strconv.Atoi(name); err == nil {
					out[i] = map[string]string{}
					maps.Copy(out[i], service.Environment)
				}
			}
			break
		}
	}
	return out
}

// readInBash returns the environment after each file, or an empty map if the file ends the shell.
// The shell is restricted and finds no programs, because many files are commands to it.
func readInBash(t *testing.T, dir string, n int) (out []map[string]string) {
	const script = `PATH=.; for ((i = 0; i < $1; i++)); do
		(set -ar; . $i.env; set +a
		for name in $(compgen -e); do printf '%s=%s\0' "$name" "${!name}" ; done) 2>/dev/null
		printf '\0'
	done`
	text, err := command(dir, "bash", "--norc", "-c", script, "bash", strconv.Itoa(n)).Output()
	variables := map[string]string{}
	for entry := range strings.SplitSeq(strings.TrimSuffix(string(text), "\x00"), "\x00") {
		switch name, value, _ := strings.Cut(entry, "="); name {
		case "":
			out, variables = append(out, variables), map[string]string{}
		case "PWD", "OLDPWD", "SHLVL", "_":
		default:
			variables[name] = value
		}
	}
	if err != nil || len(out) != n {
		t.Fatalf("bash read %d of %d files: %v", len(out), n, err)
	}
	return out
}
