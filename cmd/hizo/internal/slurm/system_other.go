//go:build !linux

package slurm

import (
	"context"
	"errors"
)

var errLinux = errors.New("this command works on Linux only: run it on a node of the Slurm cluster")

func onlyRootWrites(string) error    { return errLinux }
func onlyRootReplaces(string) error  { return errLinux }
func grantRead(string, uint32) error { return errLinux }
func neverRead(string) bool          { return false }

// RunAsUser works on Linux only.
func (Job) RunAsUser(context.Context, ...string) error { return errLinux }
