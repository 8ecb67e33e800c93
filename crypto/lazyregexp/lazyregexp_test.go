package lazyregexp

import (
	"os"
	"testing"
)

func panics(f func()) (panicked bool) {
	defer func() { panicked = recover() != nil }()
	f()
	return false
}

func TestOnlyTestsCompileAtOnce(t *testing.T) {
	if !panics(func() { New("(") }) {
		t.Error("a test binary accepted an invalid expression")
	}
	defer func(args []string) { os.Args = args }(os.Args)
	os.Args = []string{"hizo"}
	invalid := New("(")
	if !panics(func() { invalid() }) {
		t.Error("the first use of an invalid expression did not panic")
	}
	if valid := New("^a+$"); !valid().MatchString("aa") || valid().MatchString("b") {
		t.Error("wrong match")
	}
}
