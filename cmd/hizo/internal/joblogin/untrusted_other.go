//go:build !linux

package joblogin

import "errors"

func readableBy(int, string) string { return "" }

func findInOpenFiles(string) (fd int, found bool) { return 0, false }

func memoryExposure(int) error {
	return errors.New("only on Linux can hizo keep its memory and its login from a job")
}
