package joblogin

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/client/cloud"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/transport/outbound"
)

// Federated holds the flags for logging in with an existing platform identity, from Kubernetes, a
// cloud, a CI system or SPIFFE. The platform's credential and the resulting Hizo token are kept only
// in memory.
type Federated struct {
	WorkloadToken string `xor:"who" placeholder:"FILE" help:"Log in as a workload with the JWT in this file. Use - for standard input. If no other login is set, HIZO_WORKLOAD_TOKEN_FILE is used."`
	Kubernetes    bool   `xor:"who" help:"Log in as a workload with the pod's projected token in /var/run/secrets/hizo/token. Set HIZO_KUBERNETES_TOKEN_FILE to use another file."`
	AWS           bool   `name:"aws" xor:"who" help:"Log in as a workload with this job's AWS role."`
	GCP           bool   `name:"gcp" xor:"who" help:"Log in as a workload with this job's Google Cloud service account."`
	Azure         bool   `xor:"who" help:"Log in as a workload with this job's Azure managed identity. Requires --audience."`
	GitHub        bool   `name:"github" xor:"who" help:"Log in as a workload with the identity of this GitHub Actions job. Requires the \"id-token: write\" permission."`
	GitLab        string `name:"gitlab" xor:"who" placeholder:"VARIABLE" help:"Log in as a workload with the GitLab token in this variable, which the job sets under id_tokens."`
	SPIFFE        bool   `name:"spiffe" xor:"who" help:"Log in as a workload with an X.509-SVID from the SPIFFE Workload API (SPIFFE_ENDPOINT_SOCKET)."`
	SPIFFEJWT     bool   `name:"spiffe-jwt" xor:"who" help:"Log in as a workload with a JWT-SVID from the SPIFFE Workload API."`

	Audience string `placeholder:"TEXT" help:"Token audience for --aws, --gcp, --azure, --github and --spiffe-jwt (default: this cluster, as named in its CA)."`
	As       string `placeholder:"VAULT[/WORKLOAD]" help:"Use only the bindings of this vault or workload. Needed for a delegated vault unless --pipeline names it, or if several workloads match."`

	RejectCopies bool `kong:"-"` // fail if the job could find a copy of the credential (see checkNoCopy)

	EnvFileText string `kong:"-"` // the content of the job's env files, which RejectCopies also covers
}

// kubernetesTokenFile returns the path of the pod's projected service account token. The guides in
// docs/guides mount the token at the default path.
func kubernetesTokenFile() string {
	return cmp.Or(values.Identity(values.KubernetesTokenFile), "/var/run/secrets/hizo/token")
}

// Limits for fetching an identity token from the platform.
const (
	maxIdentity     = 16 << 10 // maximum size of an identity token, in bytes; matches the server's limit
	identityTimeout = 10 * time.Second
)

// Given reports whether any federated login flag was set.
func (w *Federated) Given() bool {
	return w.WorkloadToken != "" || w.Kubernetes || w.GitHub || w.GitLab != "" || w.SPIFFE || w.SPIFFEJWT ||
		w.usesCloud()
}

func (w *Federated) usesCloud() bool { return w.AWS || w.GCP || w.Azure }

// FromEnvironment sets w.WorkloadToken from HIZO_WORKLOAD_TOKEN_FILE, and reports whether a
// workload token is now configured. The variable is ignored if a Hizo token file is set explicitly.
// Call FromEnvironment only if no login flag is given.
func (w *Federated) FromEnvironment(s *cli.Session) bool {
	if s.Flags.TokenFile == "" {
		w.WorkloadToken = values.Identity(values.WorkloadTokenFile)
	}
	return w.WorkloadToken != ""
}

// Login logs in once, over a separate connection.
func (w *Federated) Login(
	ctx context.Context, s *cli.Session, cfg client.Config, ttl int64,
) (*hizov1.LoginResponse, error) {
	if w.SPIFFE {
		cert, err := fetchSVID(ctx)
		if err != nil {
			return nil, err
		}
		cfg.Certificate = func() (*tls.Certificate, error) { return cert, nil }
		return WithCertificate(ctx, cfg, w.As, ttl)
	}
	token, err := w.checkedToken(ctx, s, cfg)
	if err != nil {
		return nil, err
	}
	cl, err := client.New(cfg)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	return cl.Auth().LoginToken(ctx, &hizov1.LoginTokenRequest{
		Token: token, Workload: w.As, ClientKey: NewClientKey(), TtlSeconds: ttl,
	})
}

// checkedToken returns the JWT to log in with. It fails if checkNoCopy finds that a job could read
// a copy of the JWT.
func (w *Federated) checkedToken(ctx context.Context, s *cli.Session, cfg client.Config) (string, error) {
	token, err := w.token(ctx, s, cfg)
	if err == nil {
		err = w.checkNoCopy(token)
	}
	return token, err
}

// NewClientKey generates a random key to send with a login request. If the request is retried after
// a lost response, the key proves that the retry comes from the same client.
func NewClientKey() []byte {
	key := make([]byte, 32)
	rand.Read(key) // rand.Read never returns an error
	return key
}

func fetchSVID(ctx context.Context) (*tls.Certificate, error) {
	if values.Identity(values.SPIFFESocket) == "" {
		return nil, errNoWorkloadAPI
	}
	ctx, cancel := context.WithTimeout(ctx, identityTimeout)
	defer cancel()
	svid, err := workloadapi.FetchX509SVID(ctx)
	if err != nil {
		return nil, spiffeError("X.509-SVID", err)
	}
	cert := &tls.Certificate{PrivateKey: svid.PrivateKey, Leaf: svid.Certificates[0]}
	for _, c := range svid.Certificates {
		cert.Certificate = append(cert.Certificate, c.Raw)
	}
	return cert, nil
}

// platformOutage returns an error for which client.IsOutage is true. Use it when the job's
// platform, such as GitHub or SPIFFE, is temporarily unable to issue the job's identity. That does
// not mean that the job has lost access.
func platformOutage(format string, args ...any) error {
	return &client.Error{Reason: client.ReasonUnreachable, Code: codes.Unavailable, Message: fmt.Sprintf(format, args...)}
}

// spiffeError describes an error of the SPIFFE Workload API.
func spiffeError(what string, err error) error {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted, codes.Internal:
		return platformOutage("no %s came from the SPIFFE Workload API: %v: check that the SPIFFE agent runs", what, err)
	}
	return fmt.Errorf("no %s came from the SPIFFE Workload API: %w: check that this workload is registered", what, err)
}

var errNoWorkloadAPI = errors.New("the address of the SPIFFE Workload API is missing: set SPIFFE_ENDPOINT_SOCKET, for example to unix:///run/spire/agent.sock")

// token returns the JWT to log in with.
func (w *Federated) token(ctx context.Context, s *cli.Session, cfg client.Config) (string, error) {
	switch {
	case w.Kubernetes:
		path := kubernetesTokenFile()
		token, err := cli.ReadFile(path, maxIdentity)
		if errors.Is(err, os.ErrNotExist) {
			return "", fmt.Errorf("no token found in %s: mount a projected one there, or set HIZO_KUBERNETES_TOKEN_FILE to its path", path)
		}
		return tokenFrom(token, err)
	case w.WorkloadToken == "-":
		return tokenFrom(s.ReadStdinSecret("workload token"))
	case w.WorkloadToken != "":
		return tokenFrom(cli.ReadFile(w.WorkloadToken, maxIdentity))
	case w.GitLab != "":
		value := os.Getenv(w.GitLab)
		if value == "" {
			return "", fmt.Errorf("the variable %s is not set: add it to the job under id_tokens", w.GitLab)
		}
		return tokenFrom([]byte(value), nil)
	case w.Azure && w.Audience == "":
		return "", errors.New("--azure needs --audience: pass the client ID of the cluster's app registration")
	}
	audience := w.Audience
	if audience == "" {
		var err error
		if audience, err = ClusterAudience(cfg.CA); err != nil {
			return "", err
		}
	}
	switch {
	case w.AWS:
		return cloud.AWS(ctx, audience)
	case w.GCP:
		return cloud.GCP(ctx, audience)
	case w.Azure:
		return cloud.Azure(ctx, audience)
	case w.GitHub:
		return githubToken(ctx, audience)
	}
	if values.Identity(values.SPIFFESocket) == "" {
		return "", errNoWorkloadAPI
	}
	ctx, cancel := context.WithTimeout(ctx, identityTimeout)
	defer cancel()
	svid, err := workloadapi.FetchJWTSVID(ctx, jwtsvid.Params{Audience: audience})
	if err != nil {
		return "", spiffeError("JWT-SVID", err)
	}
	return svid.Marshal(), nil
}

func tokenFrom(data []byte, err error) (string, error) {
	if err != nil {
		return "", fmt.Errorf("workload token: %w", err)
	}
	text := string(bytes.TrimSpace(data))
	if strings.Count(text, ".") != 2 {
		return "", errors.New("the workload token is not a signed JWT: check the file or variable that it comes from")
	}
	return text, nil
}

// ClusterAudience returns the JWT audience that identifies this cluster. It contains the cluster
// ID, which is read from the CA certificate.
func ClusterAudience(ca []byte) (string, error) {
	if block, _ := pem.Decode(ca); block != nil {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil && cert.Subject.SerialNumber != "" {
			return hizov1.AudiencePrefix + cert.Subject.SerialNumber, nil
		}
	}
	return "", errors.New("the CA file does not name its cluster: pass the audience that `hizo auth issuer show` lists as --audience")
}

// githubToken gets a token from GitHub for the job that runs this program.
func githubToken(ctx context.Context, audience string) (string, error) {
	address, bearer := values.Identity(values.GitHubAddress), values.Identity(values.GitHubBearer)
	if address == "" || bearer == "" {
		return "", errors.New(
			"this job is not allowed to get a token from GitHub: add `permissions: id-token: write` to it")
	}
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "https" {
		return "", errors.New(
			"ACTIONS_ID_TOKEN_REQUEST_URL is not an https address: --github works in GitHub Actions only")
	}
	q := u.Query()
	q.Set("audience", audience)
	u.RawQuery = q.Encode()
	ctx, cancel := context.WithTimeout(ctx, identityTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return "", errors.New("ACTIONS_ID_TOKEN_REQUEST_URL is not an address")
	}
	req.Header.Set("Authorization", "Bearer "+bearer)
	req.Header.Set("Accept", "application/json")
	resp, err := outbound.New(outbound.Config{MaxBody: 4 * maxIdentity}).RoundTrip(req)
	if err != nil {
		return "", platformOutage("no token came from GitHub: %v", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode >= http.StatusInternalServerError || resp.StatusCode == http.StatusTooManyRequests {
		return "", platformOutage("no token came from GitHub (HTTP %d): try again later", resp.StatusCode)
	}
	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("no token came from GitHub (HTTP %d): check the job's permissions", resp.StatusCode)
	}
	var response struct {
		Value string `json:"value"`
	}
	body, err := io.ReadAll(resp.Body)
	if err != nil && !errors.Is(err, outbound.ErrTooLarge) {
		return "", platformOutage("no token came from GitHub: %v", err)
	}
	if err != nil || json.Unmarshal(body, &response) != nil {
		return "", errors.New("no token came from GitHub: its response is malformed")
	}
	return tokenFrom([]byte(response.Value), nil)
}
