package main

import (
	"testing"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/cmd/internal/pagetest"
)

func TestPagesShowExistingCommands(t *testing.T) {
	pagetest.CheckAll(t, "../..", kong.Must(&cli{}, kong.Name("hizod")).Model.Node)
}
