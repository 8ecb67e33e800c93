package retention_test

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/outbound"
)

// store is an S3 server (versitygw) with the buckets "locked" and "plain".
type store struct {
	*servertest.S3
	admin     *minio.Client
	transport *http.Transport
}

func startS3(t *testing.T) store {
	s := store{S3: servertest.StartS3(t, 1)}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(s.CA))
	s.transport = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}
	var err error
	s.admin, err = minio.New(fmt.Sprint(servertest.Host, ":", s.Gateways[0].Port), &minio.Options{
		Secure: true, Region: "us-east-1", Transport: s.transport, Creds: credentials.NewStaticV4(s.Root.ID,
			s.Root.Secret, ""),
	})
	check(t, err)
	check(t, s.admin.MakeBucket(t.Context(), "locked", minio.MakeBucketOptions{ObjectLocking: true}))
	check(t, s.admin.MakeBucket(t.Context(), "plain", minio.MakeBucketOptions{}))
	return s
}

// credential creates a user with the permissions listed in docs/operate/audit-retention.md.
func (s store) credential(t *testing.T, user string, deletes bool) string {
	s.IAM(t, "CreateUser", "UserName", user)
	s.Policy(t, user, "archive",
		`"Effect": "Allow", "Resource": "*", "Action": ["s3:PutObject", "s3:PutObjectRetention", "s3:GetObjectVersion",
		"s3:GetObjectRetention", "s3:GetBucketObjectLockConfiguration", "s3:GetBucketVersioning"]`)
	if deletes {
		s.Policy(t, user, "trial",
			`"Effect": "Allow", "Resource": "arn:aws:s3:::locked/trial/*", "Action": "s3:DeleteObjectVersion"`)
	}
	key := s.Key(t, user)
	return "[default]\naws_access_key_id = " + key.ID + "\naws_secret_access_key = " + key.Secret
}

func TestS3ArchiveCatchesUp(t *testing.T) {
	t.Parallel()
	s, w := startS3(t), start(t, 1)
	w.FillLog(t, 300, "before")
	key := s.credential(t, "hizo", true)
	put := func(ca string) {
		w.put("s3", true, key, "url", s.admin.EndpointURL().String(), "bucket", "locked", "ca", ca)
	}
	put(s.CA)
	w.shipped(w.later(2 * time.Hour))

	// An administrator of the store can hide an object, but not delete it.
	first := w.objects(0)[0]
	if err := s.admin.RemoveObject(t.Context(), "locked", first.Name, minio.RemoveObjectOptions{
		VersionID: first.Version, GovernanceBypass: true,
	}); err == nil {
		t.Fatal("the object was not locked")
	}
	_, err := s.admin.PutObject(t.Context(), "locked", first.Name, strings.NewReader("other"), 5,
		minio.PutObjectOptions{})
	check(t, err)

	s.Gateways[0].Stop(t)
	w.keep(7 * day)
	w.FillLog(t, 300, "meanwhile")
	size := w.later(10 * day)
	w.held("connection refused")
	s.Gateways[0].Start(t)
	w.pruned(size)
	for _, o := range w.objects(0) {
		check(t, s.admin.FGetObject(t.Context(), "locked", o.Name, filepath.Join(w.dir, o.Name),
			minio.GetObjectOptions{VersionID: o.Version}))
	}
	r, err := w.verifyArchive(w.trust().InitialState())
	if err != nil || r.Records < size {
		t.Fatalf("the bucket has %d of %d records: %v", r.Records, size, err)
	}
	w.prove(first.To, r.State)

	put(s.CA + s.CA) // changing the store's CA must not reset the archive
	if len(w.objects(0)) == 0 {
		t.Fatal("with another CA, the cluster has forgotten the objects")
	}
	w.prove(first.To, r.State)
}

func TestS3Trial(t *testing.T) {
	t.Parallel()
	s := startS3(t)
	// versitygw enforces object locks. To simulate a store that ignores them, a proxy turns the
	// error responses for one HTTP method into successes.
	var yes atomic.Value
	yes.Store("")
	proxy := httputil.NewSingleHostReverseProxy(s.admin.EndpointURL())
	proxy.Transport, proxy.ModifyResponse = s.transport, func(r *http.Response) error {
		if r.Request.Method == yes.Load() && r.StatusCode >= 400 {
			r.StatusCode, r.Body = http.StatusNoContent, http.NoBody
		}
		return nil
	}
	front := httptest.NewTLSServer(proxy)
	defer front.Close()
	ca := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw}))
	try := func(bucket, credential string, lock time.Duration) error {
		sender, err := sink.NewS3(sink.Settings{
			Sink: fsm.Sink{Archive: true, LockFor: lock.Milliseconds(), Options: options("url", front.URL,
				"bucket", bucket, "ca", ca)},
			Credential: secret.New([]byte(credential)), Dial: outbound.Dial,
		})
		if err != nil {
			return err
		}
		defer sender.Close()
		return sender.Send(t.Context(), sink.Batch{Test: true})
	}
	key := s.credential(t, "hizo", true)
	check(t, try("locked", key, day))
	wantError(t, try("locked", key, 0), "--lock-for")
	wantError(t, try("plain", key, day), "can't lock objects")
	wantError(t, try("locked", s.credential(t, "weak", false), day), "allow s3:DeleteObjectVersion")
	yes.Store(http.MethodDelete)
	wantError(t, try("locked", key, day), "lets this key delete")
	yes.Store(http.MethodPut)
	wantError(t, try("locked", key, day), "lets this key shorten")
}
