package main

import (
	"slices"
	"testing"
)

func texts(all []sentence) (list []string) {
	for _, s := range all {
		list = append(list, s.about+": "+s.text)
	}
	return list
}

func TestGo(t *testing.T) {
	found, err := inGo("x.go",
		[]byte("// Package x keeps all the values safe. It has no clock at all.\n//\n//\ta drawing that nobody reads aloud\npackage x\n\n"+
			"// Put stores one value for ever (RFC 1).\nfunc Put() error { return errors.New(\"the disk has no room left\") }\n\n"+
			"// put is nothing that a reader gets.\nfunc put() {}\n\ntype cmd struct {\n\tA string `help:\"Name of the vault to open.\"`\n}\n"))
	if err != nil {
		t.Fatal(err)
	}
	want := []string{
		"package x: Package x keeps all the values safe.", "package x: It has no clock at all.",
		"func Put: Put stores one value for ever (RFC 1).",
		"error message: the disk has no room left", "help of A: Name of the vault to open.",
	}
	if got := texts(found); !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
}

func TestMarkdown(t *testing.T) {
	found := inMarkdown("x.md",
		"# Keys\n\nOne key belongs to\none node alone. It stays there for good.\n- An item is a text too.\n\n```\nthis is code and no text\n```\n| a | table is not read either |\n<!-- a comment is not read -->\n")
	want := []string{
		"Keys: One key belongs to one node alone.", "Keys: It stays there for good.", "Keys: An item is a text too.",
	}
	if got := texts(found); !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
	if found[0].line != 3 {
		t.Errorf("line %d, want 3", found[0].line)
	}
}

func TestDraw(t *testing.T) {
	var all []sentence
	for i := range 50 {
		all = append(all, sentence{line: i})
	}
	first, again, other := draw(all, 1, 10), draw(all, 1, 10), draw(all, 2, 10)
	if len(first) != 10 || !slices.Equal(first, again) || slices.Equal(first, other) {
		t.Errorf("seed 1: %v and %v, seed 2: %v", first, again, other)
	}
}
