package values

import (
	"encoding/base64"
	"fmt"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
)

// Variables with the identity that a platform gives to a job.
const (
	GitHubAddress       = "ACTIONS_ID_TOKEN_REQUEST_URL"
	GitHubBearer        = "ACTIONS_ID_TOKEN_REQUEST_TOKEN"
	KubernetesTokenFile = "HIZO_KUBERNETES_TOKEN_FILE"
	WorkloadTokenFile   = "HIZO_WORKLOAD_TOKEN_FILE"
	SPIFFESocket        = "SPIFFE_ENDPOINT_SOCKET"
)

var (
	platform = []string{GitHubAddress, GitHubBearer, KubernetesTokenFile, WorkloadTokenFile, SPIFFESocket}
	own      = []string{"HIZO_TOKEN", "HIZO_TOKEN_FILE", "HIZO_SECRET_ID", "HIZO_SECRET_ID_FILE"}
)

// Identity reads a variable that this program logs in with. It reads only variables that
// WithoutCredentials removes.
func Identity(variable string) string {
	if !slices.Contains(platform, variable) {
		panic(fmt.Sprintf("values: %s is not in the list of variables that commands do not inherit", variable))
	}
	return os.Getenv(variable)
}

// WithoutCredentials returns env without the variables that a command could use to log in to the
// cluster. more lists additional names to remove. keepIdentity retains the identity variables of
// the platform.
func WithoutCredentials(env []string, keepIdentity bool, more ...string) []string {
	var secrets []string // a job may have copied them into other variables
	for _, entry := range env {
		name, value, _ := strings.Cut(entry, "=")
		if value = strings.TrimSpace(value); value != "" &&
			(listed([]string{GitHubBearer}, name) || listed(more, name)) {
			secrets = append(secrets, value)
		}
	}
	return slices.DeleteFunc(slices.Clone(env), func(entry string) bool {
		name, value, _ := strings.Cut(entry, "=")
		if listed(own, name) || tokenText.MatchString(value) {
			return true
		}
		copied := slices.Contains(secrets, strings.TrimSpace(value))
		return !keepIdentity && (copied || listed(platform, name) || listed(more, name) || isForCluster(value))
	})
}

// listed reports whether a variable is one of the given ones. Windows ignores the case of names.
func listed(names []string, name string) bool {
	return slices.ContainsFunc(names, func(n string) bool {
		return n == name || runtime.GOOS == "windows" && strings.EqualFold(n, name)
	})
}

// tokenText finds a token, a secret id or an enrollment code of Hizo (auth.TokenKind).
var tokenText = regexp.MustCompile(`hizo[sel]?_[0-9A-Za-z]{49}`)

// isForCluster reports whether a value is a JWT for a Hizo cluster. GitLab puts one into a variable
// whose name the job chooses.
func isForCluster(value string) bool {
	parts := strings.Split(value, ".")
	if len(parts) != 3 {
		return false
	}
	claims, err := base64.RawURLEncoding.DecodeString(parts[1])
	return err == nil && strings.Contains(string(claims), `"`+hizov1.AudiencePrefix)
}
