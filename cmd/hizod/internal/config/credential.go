package config

import (
	"os"
	"strings"
)

// credentialsVariable is the environment variable that names the directory where systemd puts this
// process's secret files. See "Credentials" in systemd.exec(5).
const credentialsVariable = "CREDENTIALS_DIRECTORY"

// resolveCredential expands a leading $CREDENTIALS_DIRECTORY in a path. No other variable is
// expanded.
func resolveCredential(path *string) {
	if name, ok := strings.CutPrefix(*path, "$"+credentialsVariable+"/"); ok {
		if dir := os.Getenv(credentialsVariable); dir != "" {
			*path = dir + "/" + name
		}
	}
}
