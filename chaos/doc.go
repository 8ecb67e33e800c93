// Package chaos tests the programs hizod and hizo as users run them: as processes, with real ports,
// disks and HSM tokens. The tests kill processes, damage files and enter wrong input. Then they
// check exit codes, messages and files.
//
// README.md lists Hizo's guarantees and the tests for each.
package chaos
