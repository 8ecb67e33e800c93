//go:build !linux

package main

import (
	"errors"
	"os"
)

func harden() {}

func memoryFile(string, []byte, os.FileMode) (*os.File, error) {
	return nil, errors.New("files in memory exist on Linux only: use --env")
}

func descriptorPath(*os.File) string { return "" }
