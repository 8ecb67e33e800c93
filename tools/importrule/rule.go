package main

import (
	"fmt"
	"go/ast"
	"go/token"
	"path"
	"slices"
	"strings"
)

const module = "github.com/hizo/hizo"

// ranks orders the top-level directories into layers. A package may import packages from its own
// top-level directory and from directories of lower rank.
var ranks = map[string]int{
	"cmd": 5, "chaos": 5, "deploy": 5, "api": 4, "cluster": 3, "fsm": 2, "transport": 2, "crypto": 1,
}

const direction = "cmd, chaos → api → cluster → fsm, transport → crypto"

// independent lists the directories whose child packages must not import each other.
var independent = []string{"api/service", "cmd/hizo/internal/command"}

// restricted maps an import path to the only directories that may import that package or its
// subpackages. If the restricted package belongs to this module, test files may import it from
// anywhere.
var restricted = map[string][]string{
	// These imports need cgo, and the hizo CLI is built without cgo.
	"C":                               {"crypto/seal/pkcs11"},
	"github.com/ThalesGroup/crypto11": {"crypto/seal/pkcs11"},
	"github.com/miekg/pkcs11":         {"crypto/seal/pkcs11", "crypto/seal/softhsm"},
	module + "/crypto/seal/pkcs11":    {"crypto/seal/pkcs11", "cmd/hizod", "chaos"},
	module + "/crypto/seal/softhsm":   {"crypto/seal/softhsm", "cmd/hizod", "chaos"},

	// Only hizod may link the KMS clients.
	"github.com/aws/aws-sdk-go-v2/service/kms": {"cluster/cloud/kms"},
	"cloud.google.com/go/kms":                  {"cluster/cloud/kms"},
	module + "/cluster/cloud":                  {"cluster/cloud", "cmd/hizod"},

	// This dependency would increase the size of the hizo CLI binary.
	"go.opentelemetry.io": {"api/observe", "cluster/sink"},
}

// The hizo CLI (the `client` package) must not import any package under serverOnly, directly or
// indirectly.
const (
	client     = "cmd/hizo"
	serverOnly = "github.com/prometheus"
)

// linkViolations returns one message for each package that is linked into the hizo CLI and imports
// a package under serverOnly. The `imports` argument holds the non-test imports of each directory.
func linkViolations(imports map[string][]string) (violations []string) {
	linked := []string{client}
	for i := 0; i < len(linked); i++ {
		for _, imported := range imports[linked[i]] {
			if dir, ours := strings.CutPrefix(imported, module+"/"); ours && !slices.Contains(linked, dir) {
				linked = append(linked, dir)
			}
		}
		if slices.ContainsFunc(imports[linked[i]], func(p string) bool { return within(p, serverOnly) }) {
			violations = append(violations, fmt.Sprintf("%s: %s links this package, so it must not import %s",
				linked[i], client, serverOnly))
		}
	}
	return violations
}

// within reports whether path p equals `dir` or is below it.
func within(p, dir string) bool { return p == dir || strings.HasPrefix(p, dir+"/") }

// isTestKit reports whether the package in dir exists only for tests.
func isTestKit(dir string) bool {
	name := path.Base(dir)
	return strings.HasSuffix(name, "test") && name != "attest" || name == "testenv" || name == "golden"
}

// child returns the first path element of p after dir, or "" if p is not below dir.
func child(p, dir string) string {
	rest, ok := strings.CutPrefix(p, dir+"/")
	if !ok {
		return ""
	}
	name, _, _ := strings.Cut(rest, "/")
	return name
}

// violation returns the reason why a file in `dir` must not import the given package, or "" if the
// import is allowed. The `test` argument is true for a _test.go file.
func violation(dir string, test bool, imported string) string {
	for prefix, allowed := range restricted {
		if within(imported, prefix) && !(test && within(prefix, module)) &&
			!slices.ContainsFunc(allowed, func(home string) bool { return within(dir, home) }) {
			return "only " + strings.Join(allowed, ", ") + " may import it"
		}
	}
	target, ours := strings.CutPrefix(imported, module+"/")
	if !ours {
		return ""
	}
	from, _, _ := strings.Cut(dir, "/")
	to, _, _ := strings.Cut(target, "/")
	switch {
	case ranks[from] == 0 || ranks[to] == 0:
		return "the top-level directories are " + direction
	case from == "fsm" && to == "crypto" && target != "crypto/identity" && !isTestKit(target):
		return "the state machine never sees keys or plaintext"
	case test && to == "chaos": // simulation tests may import the invariant checkers from the chaos directory
		return ""
	case from != to && ranks[from] <= ranks[to]:
		return "imports go one way: " + direction
	case isTestKit(target) && !test && !isTestKit(dir) && from != "chaos":
		return "only tests may import a test kit"
	}
	for _, parent := range independent {
		if a, b := child(dir, parent), child(target, parent); !test && a != "" && b != "" && a != b {
			return "the packages in " + parent + " must not import each other"
		}
	}
	return ""
}

// outbound is the only package of the product that may create an HTTP client. That package limits
// the size of responses and the number of concurrent requests.
const outbound = "transport/outbound"

const minio = "github.com/minio/minio-go/v7"

// httpClients lists the identifiers that provide an HTTP client without the limits of package
// outbound. The map key is the import path. A nil list means all identifiers of that package.
var httpClients = map[string][]string{
	"net/http": {
		"Client", "Transport", "DefaultClient", "DefaultTransport", "Get", "Head", "Post", "PostForm",
	},
	"net/http/httputil":                         {"ReverseProxy", "NewSingleHostReverseProxy"},
	"golang.org/x/net/http2":                    {"Transport"},
	minio:                                       {"DefaultTransport"},
	"github.com/coreos/go-oidc/v3/oidc":         {"NewProvider", "NewRemoteKeySet"},
	"golang.org/x/oauth2":                       nil,
	"github.com/spiffe/go-spiffe/v2/federation": nil,
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp": nil,
}

// dialers lists the identifiers that open a network connection directly, bypassing the forward
// proxy rules of package outbound. The map key is the import path.
var dialers = map[string][]string{
	"net":                        {"Dial", "DialTCP", "DialTimeout", "Dialer"},
	"crypto/tls":                 {"Dial", "DialWithDialer", "Dialer"},
	"google.golang.org/grpc":     {"Dial", "DialContext", "NewClient"},
	"github.com/go-ldap/ldap/v3": {"Dial", "DialTLS", "DialURL"},
}

// ownDialers lists the files that may use the identifiers in `dialers`.
var ownDialers = []string{
	// between nodes
	"transport/clients.go", "cluster/internal/membership/join.go", "cluster/internal/replica/peers.go",
	// Unix sockets and loopback
	"cmd/hizo/internal/agent/listener.go", "cmd/hizo/internal/sockpeer/peer.go", "cmd/hizod/notify.go",
	"cmd/hizod/internal/dev/cluster.go", "cmd/hizod/internal/dev/web.go", "crypto/seal/swtpm/swtpm.go",
	"crypto/seal/tpm/conn.go", "cmd/hizo/internal/runsocket/socket.go",
	// passes outbound.Dial to gRPC
	"api/client/conn.go", "cluster/cloud/kms/google.go",
}

// outboundViolations returns the positions at which a non-test file bypasses package outbound. A
// violation is a use of an identifier in httpClients or dialers, or an S3 client that is configured
// without a transport. The filename is relative to the module's root.
func outboundViolations(filename string, file *ast.File) (found []token.Pos) {
	dir := path.Dir(filename)
	if dir == outbound || within(dir, "chaos") || isTestKit(dir) {
		return nil
	}
	paths := map[string]string{} // import paths by the name under which the file uses them
	for _, spec := range file.Imports {
		imported := strings.Trim(spec.Path.Value, `"`)
		name := path.Base(strings.TrimSuffix(strings.TrimSuffix(imported, "-go/v7"), "/v3"))
		if spec.Name != nil {
			name = spec.Name.Name
		}
		paths[name] = imported
		if names, listed := httpClients[imported]; listed && (names == nil || name == ".") {
			found = append(found, spec.Pos())
		}
	}
	resolve := func(n ast.Node) (imported, name string) {
		if s, ok := n.(*ast.SelectorExpr); ok {
			if x, ok := s.X.(*ast.Ident); ok {
				return paths[x.Name], s.Sel.Name
			}
		}
		return "", ""
	}
	ast.Inspect(file, func(n ast.Node) bool {
		if imported, name := resolve(n); slices.Contains(httpClients[imported], name) ||
			slices.Contains(dialers[imported], name) && !slices.Contains(ownDialers, filename) {
			found = append(found, n.Pos())
		}
		if literal, ok := n.(*ast.CompositeLit); ok {
			if imported, name := resolve(literal.Type); imported == minio && name == "Options" &&
				!slices.ContainsFunc(literal.Elts, func(e ast.Expr) bool {
					field, ok := e.(*ast.KeyValueExpr)
					return ok && fmt.Sprint(field.Key) == "Transport"
				}) {
				found = append(found, n.Pos())
			}
		}
		return true
	})
	return found
}

// Size limits for a package, not counting tests and generated code.
const (
	maxLines = 3500
	maxFiles = 25
)

// oversized lists the packages that may exceed the size limits. Do not add to this list. Splitting
// package fsm would require exporting functions that write to the replicated state. Package
// api/gate stays in one piece so that it can be reviewed as a whole.
var oversized = []string{"fsm", "api/gate"}

// size is the amount of hand-written source in a package.
type size struct{ lines, files int }

// sizeViolation returns a message if the package in dir exceeds the size limits, or "" otherwise.
func sizeViolation(dir string, s size) string {
	if (s.lines > maxLines || s.files > maxFiles) && !slices.Contains(oversized, dir) {
		return fmt.Sprintf("%d lines in %d files; split it to stay within %d and %d", s.lines, s.files,
			maxLines, maxFiles)
	}
	return ""
}
