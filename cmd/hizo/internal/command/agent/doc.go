// Package agent implements `hizo agent`, which keeps files, a command or a socket supplied
// with secrets.
package agent
