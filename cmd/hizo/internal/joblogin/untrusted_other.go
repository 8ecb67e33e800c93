//go:build !linux

package joblogin

import "errors"

func readableBy(int, string) string { return "" }

func memoryExposure(int) error {
	return errors.New("only on Linux can hizo keep its memory and its login from a job")
}
