package servertest

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/minio/minio-go/v7/pkg/signer"

	"github.com/hizo/hizo/crypto/testenv"
)

// S3 is a test deployment of versitygw, an S3-compatible server. The deployment has S3 gateways,
// and one IAM server that checks their access keys. As in AWS, a user can have two keys. All
// servers use HTTPS. The Port field and the Stop, Start and Log methods refer to the IAM server.
type S3 struct {
	server
	Gateways []*Gateway
	Root     AccessKey
}

// Gateway is a server that serves the S3 API.
type Gateway struct{ server }

// AccessKey is a login for S3 and IAM.
type AccessKey struct {
	ID     string `xml:"AccessKeyId"`
	Secret string `xml:"SecretAccessKey"`
}

// versitygw returns the path of the versitygw binary, from the repository's build/tools or from
// PATH.
func versitygw() (string, error) {
	var dirs []string
	for dir, _ := os.Getwd(); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(in(dir, "go.mod")); err == nil {
			dirs = append(dirs, in(dir, "build/tools"))
		}
	}
	return program("versitygw", "versitygw", dirs...)
}

var s3Template = sync.OnceValues(func() (*template, error) {
	return newTemplate("s3", account{os.Getuid(), os.Getgid()}, func(t *template) error {
		return t.run("/bin/mkdir", in(t.dir, "data"), in(t.dir, "meta"), in(t.dir, "versions"))
	})
})

// StartS3 starts an IAM server and gateways for one test. The gateways share users and keys, but no
// buckets.
func StartS3(t testing.TB, gateways int) *S3 {
	t.Helper()
	testenv.Integration(t, "versitygw")
	bin, err := versitygw()
	must(t, err)
	tpl, err := s3Template()
	must(t, err)
	s := &S3{Root: AccessKey{"ROOT" + rand.Text(), rand.Text()}}
	command := func(dir string, port int, rest ...string) []string {
		return append([]string{
			bin, "--access", s.Root.ID, "--secret", s.Root.Secret, "--port", fmt.Sprint(Host, ":", port),
			"--cert", in(dir, "server.crt"), "--key", in(dir, "server.key"),
		}, rest...)
	}
	iam, err := tpl.launch("iam", "KILL", func(dir string, port int) []string {
		return command(dir, port, "iam", "--dir", in(dir, "data"), "--private-ports", in(dir, "socket"))
	}, func(port int) error {
		_, err := s.Root.send(tpl.ca, port, "ListUsers")
		return err
	})
	must(t, err)
	s.server = *iam
	s.closeAfter(t)
	for range gateways {
		g, err := tpl.launch("s3", "KILL", func(dir string, port int) []string {
			return command(dir, port, "--iam-standalone-endpoint", in(iam.process.dir, "socket"), "posix", "--sidecar",
				in(dir, "meta"),
				"--versioning-dir", in(dir, "versions"), in(dir, "data"))
		}, func(port int) error {
			_, err := s.Root.send(tpl.ca, port, "")
			return err
		})
		must(t, err)
		g.closeAfter(t)
		s.Gateways = append(s.Gateways, &Gateway{*g})
	}
	return s
}

// StartSeaweedFS starts the SeaweedFS program that HIZO_TEST_SEAWEEDFS names. The server offers the
// S3 and IAM APIs on one port. StartSeaweedFS also returns the access key of the user "static",
// which is defined in the server's configuration file.
func StartSeaweedFS(t testing.TB) (s *S3, static AccessKey) {
	t.Helper()
	bin := os.Getenv("HIZO_TEST_SEAWEEDFS")
	if bin == "" {
		t.Skip("needs SeaweedFS: run make e2e SUITE=servers")
	}
	tpl, err := s3Template()
	must(t, err)
	s, static = &S3{Root: AccessKey{"ROOT" + rand.Text(), rand.Text()}}, AccessKey{rand.Text(), rand.Text()}
	const identity = `{"name": %q, "credentials": [{"accessKey": %q, "secretKey": %q}], "actions": [%q]}`
	inner, err := tpl.launch("seaweedfs", "KILL", func(dir string, port int) []string {
		must(t, tpl.write(in(dir, "s3.json"), fmt.Appendf(nil, `{"identities": [`+identity+`, `+identity+`]}`,
			"root", s.Root.ID, s.Root.Secret, "Admin", "static", static.ID, static.Secret, "List")))
		command := []string{
			bin, "-logtostderr", "server", "-dir=" + in(dir, "data"), "-ip=" + Host, "-master.raftHashicorp", "-s3",
			fmt.Sprint("-s3.port=", port), "-s3.port.iceberg=0", "-s3.iam.readOnly=false",
			"-s3.config=" + in(dir, "s3.json"), "-s3.cert.file=" + in(dir, "server.crt"),
			"-s3.key.file=" + in(dir, "server.key"),
		}
		for _, name := range []string{
			"master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc",
			"s3.port.grpc",
		} {
			free, err := FreePort()
			must(t, err)
			command = append(command, fmt.Sprint("-", name, "=", free))
		}
		return command
	}, func(port int) error {
		_, err := s.Root.send(tpl.ca, port, "ListUsers")
		return err
	})
	must(t, err)
	s.server, s.Gateways = *inner, []*Gateway{{*inner}}
	s.closeAfter(t)
	return s, static
}

// HTTPS returns the URL of a port on this machine.
func HTTPS(port int) string { return fmt.Sprint("https://", Host, ":", port) }

// Config returns the options with which a target connects to the servers.
func (s *S3) Config() map[string]string {
	var endpoints []string
	for _, g := range s.Gateways {
		endpoints = append(endpoints, HTTPS(g.Port))
	}
	return map[string]string{"iam": HTTPS(s.Port), "endpoint": strings.Join(endpoints, ","), "ca": s.CA}
}

// IAM calls an IAM action as root, and returns the XML response. The params are pairs of a
// parameter name and its value.
func (s *S3) IAM(t testing.TB, action string, params ...string) []byte {
	t.Helper()
	response, err := s.Root.send(s.CA, s.Port, action, params...)
	must(t, err)
	return response
}

// User creates an IAM user and returns its first access key. The user can use S3 and rotate its own
// keys, with the policy documented in docs/reference/rotation-targets.md.
func (s *S3) User(t testing.TB, name string) AccessKey {
	t.Helper()
	s.IAM(t, "CreateUser", "UserName", name)
	s.Policy(t, name, "s3", `"Effect": "Allow", "Action": "s3:*", "Resource": "*"`)
	s.AllowRotation(t, name, name)
	return s.Key(t, name)
}

// AllowRotation gives a user the IAM permissions to rotate the keys of all users whose names match
// the pattern.
func (s *S3) AllowRotation(t testing.TB, user, pattern string) {
	t.Helper()
	allow := `"Effect": "Allow", "Resource": "arn:aws:iam::*:user/` + pattern + `", `
	s.Policy(t, user, "keys",
		allow+`"Action": ["iam:ListAccessKeys", "iam:CreateAccessKey", "iam:UpdateAccessKey", "iam:DeleteAccessKey", "iam:ListUserTags"]`)
	s.Policy(t, user, "tag",
		allow+`"Action": "iam:TagUser", "Condition": {"ForAllValues:StringEquals": {"aws:TagKeys": "hizo-rotation"}}`)
}

// Policy sets an inline policy of a user. The `statement` argument is the policy's only statement,
// in JSON without the enclosing braces.
func (s *S3) Policy(t testing.TB, user, name, statement string) {
	t.Helper()
	s.IAM(t, "PutUserPolicy", "UserName", user, "PolicyName", name, "PolicyDocument",
		`{"Version": "2012-10-17", "Statement": [{`+statement+`}]}`)
}

// Key creates another key for a user.
func (s *S3) Key(t testing.TB, user string) AccessKey {
	t.Helper()
	var response struct {
		Key AccessKey `xml:"CreateAccessKeyResult>AccessKey"`
	}
	must(t, xml.Unmarshal(s.IAM(t, "CreateAccessKey", "UserName", user), &response))
	return response.Key
}

// Keys returns the ids of a user's keys, active or not.
func (s *S3) Keys(t testing.TB, user string) []string {
	t.Helper()
	var response struct {
		IDs []string `xml:"ListAccessKeysResult>AccessKeyMetadata>member>AccessKeyId"`
	}
	must(t, xml.Unmarshal(s.IAM(t, "ListAccessKeys", "UserName", user), &response))
	return response.IDs
}

// Login returns nil if the key can list the buckets, and otherwise the gateway's error.
func (g *Gateway) Login(key AccessKey) error {
	_, err := key.send(g.CA, g.Port, "")
	return err
}

// send calls an IAM action, or ListBuckets if action is empty.
func (k AccessKey) send(ca string, port int, action string, params ...string) ([]byte, error) {
	method, service, body := http.MethodGet, "s3", ""
	if action != "" {
		form := url.Values{"Action": {action}, "Version": {"2010-05-08"}}
		for i := 0; i < len(params); i += 2 {
			form.Set(params[i], params[i+1])
		}
		method, service, body = http.MethodPost, "iam", form.Encode()
	}
	r, err := http.NewRequest(method, HTTPS(port)+"/", strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	r.Header.Set("X-Amz-Content-Sha256", fmt.Sprintf("%x", sha256.Sum256([]byte(body))))
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM([]byte(ca))
	client := http.Client{Timeout: Timeout, Transport: &http.Transport{
		DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: pool},
	}}
	response, err := client.Do(signer.SignV4WithServiceType(*r, k.ID, k.Secret, "", "us-east-1", service))
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	result, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, result)
	}
	return result, err
}
