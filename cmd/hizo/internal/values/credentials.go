package values

import (
	"encoding/base64"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// Environment variables through which a platform gives a job its identity.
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

// Identity returns the value of an environment variable that provides a platform login credential.
// It panics if the variable is not in the `platform` list. WithoutCredentials removes the variables
// in that list, so the panic ensures that child commands never inherit a credential that hizo uses.
func Identity(variable string) string {
	if !slices.Contains(platform, variable) {
		panic(fmt.Sprintf("values: %s is not in the list of variables that commands do not inherit", variable))
	}
	return os.Getenv(variable)
}

// WithoutCredentials returns env without the variables that a command could use to log in to the
// cluster. It also removes the variables named in the variadic argument. If keepIdentity is true,
// the platform's identity variables are kept.
func WithoutCredentials(env []string, keepIdentity bool, more ...string) []string {
	var secrets []string // values of the credential variables, to detect copies in other variables
	for _, entry := range env {
		name, value, _ := strings.Cut(entry, "=")
		if value = strings.TrimSpace(value); value != "" &&
			(listed([]string{GitHubBearer}, name) || listed(more, name)) {
			secrets = append(secrets, value)
		}
	}
	return slices.DeleteFunc(slices.Clone(env), func(entry string) bool {
		name, value, _ := strings.Cut(entry, "=")
		if listed(own, name) || tokenText().MatchString(value) {
			return true
		}
		copied := slices.Contains(secrets, strings.TrimSpace(value))
		return !keepIdentity && (copied || listed(platform, name) || listed(more, name) || isForCluster(value))
	})
}

// Expandable returns the part of env that ${NAME} in a file may copy. Besides what WithoutCredentials
// removes, it lacks the secrets of the clouds' identity endpoints, which a command inherits for its SDKs.
func Expandable(env []string, more ...string) []string {
	clouds := []string{"IDENTITY_HEADER", "MSI_SECRET", "AWS_CONTAINER_AUTHORIZATION_TOKEN"}
	return WithoutCredentials(env, false, append(clouds, more...)...)
}

// listed reports whether names contains name. The comparison is case-insensitive on Windows.
func listed(names []string, name string) bool {
	return slices.ContainsFunc(names, func(n string) bool {
		return n == name || runtime.GOOS == "windows" && strings.EqualFold(n, name)
	})
}

// tokenText matches a Hizo token, secret ID or enrollment code (auth.TokenKind).
var tokenText = lazyregexp.New(`hizo[sel]?_[0-9A-Za-z]{49}`)

// isForCluster reports whether the string holds a JWT issued for a Hizo cluster. Such JWTs must be
// detected by content, because a GitLab job can store them in any variable.
func isForCluster(value string) bool {
	parts := strings.Split(value, ".")
	return len(parts) >= 3 && slices.ContainsFunc(parts[1:len(parts)-1], func(part string) bool {
		claims, err := base64.RawURLEncoding.DecodeString(part)
		return err == nil && strings.Contains(string(claims), `"`+hizov1.AudiencePrefix)
	})
}
