// Package agent implements `hizo agent`, which delivers secrets to files, a command or a socket,
// and keeps them up to date.
package agent
