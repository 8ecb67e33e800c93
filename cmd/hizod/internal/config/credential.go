package config

import (
	"os"
	"strings"
)

// credentialsVariable names the directory in which systemd gives secret files to this process only
// (systemd.exec(5), "Credentials").
const credentialsVariable = "CREDENTIALS_DIRECTORY"

// resolveCredential resolves $CREDENTIALS_DIRECTORY/NAME in a path. The directory differs between
// the service and other commands with the same configuration, so the configuration can't name it.
// No other variable is resolved.
func resolveCredential(path *string) {
	if name, ok := strings.CutPrefix(*path, "$"+credentialsVariable+"/"); ok {
		if dir := os.Getenv(credentialsVariable); dir != "" {
			*path = dir + "/" + name
		}
	}
}
