package dotenv_test

import (
	"errors"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/dotenv"
)

func TestParse(t *testing.T) {
	const file = "\ufeff# comment\r\n" +
		"PLAIN=some value  # comment\n" +
		"\n" +
		"  export EXPORTED = x\n" +
		"EMPTY=\n" +
		"COMMENT= # nothing\n" +
		"REF=hizo://ml/db/main#password@3 # pinned\n" +
		"HASH=a#b\n" +
		"SINGLE='$x \\n \"y\"'   # c\n" +
		"DOUBLE=\"a\\nb\\t\\\"c\\\" \\$d \\q\"\n" +
		"MULTI='one\n two # no comment\nthree'\n" +
		"AFTER=1\n" +
		"export=2\n" +
		"LAST=end"
	want := []dotenv.Variable{
		{Name: "PLAIN", Value: "some value", Line: 2},
		{Name: "EXPORTED", Value: "x", Line: 4},
		{Name: "EMPTY", Value: "", Line: 5},
		{Name: "COMMENT", Value: "", Line: 6},
		{Name: "REF", Value: "hizo://ml/db/main#password@3", Line: 7},
		{Name: "HASH", Value: "a#b", Line: 8},
		{Name: "SINGLE", Value: `$x \n "y"`, Line: 9},
		{Name: "DOUBLE", Value: "a\nb\t\"c\" $d \\q", Line: 10},
		{Name: "MULTI", Value: "one\n two # no comment\nthree", Line: 11},
		{Name: "AFTER", Value: "1", Line: 14},
		{Name: "export", Value: "2", Line: 15},
		{Name: "LAST", Value: "end", Line: 16},
	}
	got, err := dotenv.Parse(file, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	for i := range want {
		want[i].Literal = want[i].Value
	}
	for i := range got.Variables { // the script rewrite.txt of cmd/hizo checks the offsets
		got.Variables[i].Start, got.Variables[i].End = 0, 0
	}
	if !slices.Equal(got.Variables, want) {
		t.Errorf("got\n%+v\nwant\n%+v", got, want)
	}
}

func TestParseErrorsNameTheLineAndNotTheText(t *testing.T) {
	for _, c := range []struct {
		name, file string
		line       int
	}{
		{"no equals sign", "A=1\nhunter2 x\n", 2},
		{"bad name", "\nhunter2 x=1", 2},
		{"open single quote", "A='hunter2\n\nB=1", 1},
		{"open double quote", "A=1\nB=\"hunter2\\\"", 2},
		{"text behind quote", "A='x'hunter2", 1},
		{"deep nesting", "A=" + strings.Repeat("${X:-", 20) + "hunter2" + strings.Repeat("}", 20), 1},
		{"exponential growth", "A=hunter2\n" + strings.Repeat("A=${A}${A}\n", 60), 20},
		{"NUL", "A=hunter2\x00", 1},
		{"no UTF-8", "A=hunter2\xff", 1},
		{"too large", "A=" + strings.Repeat("hunter2", dotenv.MaxFile/7+1), 1},
	} {
		_, err := dotenv.Parse(c.file, nil, nil)
		e, ok := errors.AsType[*dotenv.Error](err)
		if !ok || e.Line != c.line {
			t.Errorf("%s: got %v, want line %d", c.name, err, c.line)
		}
		if err != nil && strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: the error repeats the file: %v", c.name, err)
		}
	}
}

// A message names its variable, so one message per occurrence would take quadratic time.
func TestLongNameIsNotCopiedForEachMistake(t *testing.T) {
	for _, mistake := range []string{"`", "${X?}"} {
		file := strings.Repeat("A", 4000) + `="` + strings.Repeat(mistake, 4000) + `"`
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, _ = dotenv.Parse(file, nil, nil)
		runtime.ReadMemStats(&after)
		if took := after.TotalAlloc - before.TotalAlloc; took > 1<<20 {
			t.Errorf("%s: parsing %d bytes has allocated %d", mistake, len(file), took)
		}
	}
}

// This test lists the values that Hizo chooses for files on which python-dotenv 1.2.4, Docker
// Compose 5.5.1 and bash 5.2 disagree. TestRecordedVerdicts covers the files on which python-dotenv
// and Docker Compose agree.
func TestValuesWhereProgramsDiffer(t *testing.T) {
	for _, c := range []struct{ file, value, warning string }{
		{"A=pa$word", "pa$word", "line 1 (A): a '$' is kept"}, // only python-dotenv keeps the password whole
		{"A=pa$$OUTER", "pa$$OUTER", "a '$' is kept"},
		{"A=$OUTER/x", "outer/x", "is expanded"},
		{"A=${BLANK:-d}${BLANK-d}", "d", "is expanded"}, // python-dotenv takes the empty value
		{"A=${OUTER:+a}${BLANK:+b}${BLANK+c}${OUTER:?}", "acouter", "is expanded"},
		{"A=${UNSET:-${OUTER}}", "outer", "is expanded"},
		{"A='${OUTER}'", "${OUTER}", "single quotes"},
		{`A="\${OUTER}"`, "${OUTER}", "backslash"},
		{"B=1\nA=${B}", "1", "line 2 (A): the value uses a variable from an earlier line"},
		{`A='it'\''s'`, "it's", "backslash"}, // only bash reads this
		{`A='C:\dir\'`, `C:\dir\`, "backslash"},
		{"A=${UNSET}", "", "not set"}, // all agree, but the result is rarely intended
		{"A=1\nA=2", "2", "line 2 (A): the name is set a second time"},
	} {
		got := readInGo(c.file)
		if got.Values == nil || got.Values["A"] != c.value ||
			!strings.Contains(strings.Join(got.Messages, ""), c.warning) {
			t.Errorf("%s: got %q, want %q and a warning with %q", c.file, got, c.value, c.warning)
		}
	}
}

// bash 5.2 sets variables such as HOSTNAME itself. So ${HOSTNAME:-x} expands to the host name in
// bash, but to "x" in other programs. Hizo must warn about such variables.
func TestVariablesOfBashCauseWarnings(t *testing.T) {
	bash := exec.Command("bash", "--norc", "-c", ":; compgen -v")
	bash.Env = []string{}
	names, err := bash.Output()
	if err != nil {
		t.Skipf("needs bash: %v", err)
	}
	for name := range strings.FieldsSeq(string(names)) {
		if got := readInGo("A=${" + name + ":-x}"); len(got.Messages) == 0 {
			t.Errorf("no warning for %s", name)
		}
	}
	if got := readInGo("HOSTNAME=a\nA=${HOSTNAME:-x}"); len(got.Messages) > 0 {
		t.Errorf("needless warning %q", got.Messages)
	}
}

// Every value that Parse returns is valid in an environment, and Format can write it.
func FuzzParse(f *testing.F) {
	f.Add("A=1\nexport B='x\ny' # c\nC=\"\\n${A:-$B}\"")
	f.Add("A=hizo://v/p#f")
	f.Add("=\n'\"")
	f.Fuzz(func(t *testing.T, file string) {
		parsed, _ := dotenv.Parse(file, nil, nil)
		for _, v := range parsed.Variables {
			line, _, err := dotenv.Format(v.Name, v.Value)
			if len(v.Value) > dotenv.MaxFile/8 {
				continue
			}
			// Parse the line with a second line after it. The second line must not change how the
			// first is parsed.
			back, _ := dotenv.Parse(line+"Z='#\"'\n", nil, nil)
			if err != nil || len(back.Variables) != 2 || back.Variables[0].Value != v.Value {
				t.Errorf("%+v became %+v: %v", v, back, err)
			}
		}
	})
}
