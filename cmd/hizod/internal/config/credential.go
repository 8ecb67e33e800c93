package config

import (
	"os"
	"strings"
)

// credentialsVariable is the environment variable that points to the directory in which systemd
// provides secret files to this process (systemd.exec(5), "Credentials").
const credentialsVariable = "CREDENTIALS_DIRECTORY"

// resolveCredential expands $CREDENTIALS_DIRECTORY/NAME in a path. The directory differs between
// the systemd service and other commands that use the same configuration, so it cannot be
// hard-coded. No other variable is expanded.
func resolveCredential(path *string) {
	if name, ok := strings.CutPrefix(*path, "$"+credentialsVariable+"/"); ok {
		if dir := os.Getenv(credentialsVariable); dir != "" {
			*path = dir + "/" + name
		}
	}
}
