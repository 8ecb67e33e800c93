// Package s3 stores backups in a bucket of an S3-compatible object store.
//
// The client is minio-go. It has the Apache 2.0 license, is released several times a year, works
// with all S3-compatible servers, and needs a third of the packages that the AWS SDK needs.
//
// Backups are encrypted before they reach this package. The credential needs only the permissions
// to put, get, list and delete objects below the prefix.
package s3

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/internal/stall"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/transport/outbound"
)

// Config locates the bucket and its credential.
type Config struct {
	Endpoint string // https://HOST[:PORT]
	Region   string
	Bucket   string
	Prefix   string // prepended to all object names, for example "hizo/"
	// Credentials is the path of an AWS shared credentials file, which must have mode 0600. Its
	// [default] section holds aws_access_key_id, aws_secret_access_key and optionally
	// aws_session_token. The file is reread for each backup, so changes need no restart.
	Credentials string
	Role        Role   // used if Credentials is empty
	CA          string // PEM file with the CA of the S3 server; if empty, the system's CAs are used
	// HostStyle puts the name of the bucket into the host name instead of the path.
	HostStyle bool
}

// Role changes the options of a client for the given host, so that it authenticates as the node's
// cloud role. Package cloud implements it.
type Role func(host string, options *minio.Options) error

// partSize is the size in bytes of one part of a multipart upload. An upload buffers one part in
// memory. S3 allows 10,000 parts, so a backup can be up to 160 GiB.
const partSize = 16 << 20

// Limits on a listing, in bytes. A page has up to 1000 objects with names of up to 1 KiB.
const (
	maxPage    = 4 << 20
	maxListing = 16 << 20 // memory for the entries of all pages
)

// Bucket is a backup.Destination that stores backups in one bucket.
type Bucket struct {
	cfg       Config
	host      string
	secure    bool
	transport *outbound.Transport
}

var _ backup.Destination = (*Bucket)(nil)

// Open checks the configuration. It does not connect to the store.
func Open(cfg Config) (*Bucket, error) {
	u, err := url.Parse(cfg.Endpoint)
	if err != nil || u.Host == "" || u.Scheme != "https" && u.Scheme != "http" || strings.Trim(u.Path, "/") != "" ||
		u.User != nil || u.RawQuery != "" {
		return nil, fmt.Errorf("s3 endpoint %q: write https://HOST or https://HOST:PORT", cfg.Endpoint)
	}
	if cfg.Bucket == "" || cfg.Credentials == "" && cfg.Role == nil {
		return nil, errors.New("s3: a bucket and credentials are needed")
	}
	b := &Bucket{cfg: cfg, host: u.Host, secure: u.Scheme == "https"}
	secure := &tls.Config{MinVersion: tls.VersionTLS12}
	if cfg.CA != "" {
		pem, err := os.ReadFile(cfg.CA)
		if err != nil {
			return nil, fmt.Errorf("s3 ca: %w", err)
		}
		secure.RootCAs = x509.NewCertPool()
		if !secure.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("s3 ca: %s holds no certificate", cfg.CA)
		}
	}
	b.transport = outbound.New(outbound.Config{
		TLS: secure, KeepAlive: true, HeaderTimeout: time.Minute, MaxBody: maxPage, IsDownload: IsGetObject,
		Public: true, // requests carry a signature instead of the key, and backups are encrypted
	})
	return b, nil
}

// IsGetObject reports whether a request made by the S3 client downloads an object. The client's
// other GET requests all name their operation in the query string.
func IsGetObject(r *http.Request) bool {
	query := r.URL.Query()
	query.Del("versionId")
	return r.Method == http.MethodGet && len(query) == 0
}

func (b *Bucket) String() string {
	return fmt.Sprintf("s3 bucket %s/%s at %s", b.cfg.Bucket, b.cfg.Prefix, b.host)
}

// connect creates a client with the keys in the credentials file, or else with the node's cloud role.
func (b *Bucket) connect() (*minio.Client, error) {
	options := &minio.Options{
		Secure: b.secure, Region: b.cfg.Region, BucketLookup: minio.BucketLookupPath, Transport: b.transport,
	}
	if b.cfg.HostStyle {
		options.BucketLookup = minio.BucketLookupDNS
	}
	if err := b.authenticate(options); err != nil {
		return nil, fmt.Errorf("s3 credentials: %w", err)
	}
	c, err := minio.New(b.host, options)
	if err != nil {
		return nil, b.describeError("connect", err)
	}
	return c, nil
}

func (b *Bucket) authenticate(options *minio.Options) error {
	if b.cfg.Credentials == "" {
		return b.cfg.Role(b.host, options)
	}
	// Read the file only to check that its permissions exclude other users.
	secret, err := seal.ReadSecretFile(b.cfg.Credentials)
	secret.Wipe()
	options.Creds = credentials.NewFileAWSCredentials(b.cfg.Credentials, "default")
	return err
}

func (b *Bucket) describeError(what string, err error) error {
	return DescribeError(b.String(), what, err)
}

// DescribeError converts an S3 client error to an error that is safe to show. It keeps the server's
// error code, but drops the untrusted message text. It returns nil if err is nil.
func DescribeError(bucket, what string, err error) error {
	if err == nil || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	if r, ok := errors.AsType[minio.ErrorResponse](err); ok {
		return fmt.Errorf("%s: %s: the store returned %s (HTTP %d)", bucket, what, sanitizeCode(r.Code), r.StatusCode)
	}
	if _, ok := errors.AsType[*url.Error](err); ok || errors.Is(err, outbound.ErrTooLarge) {
		return fmt.Errorf("%s: %s: %w", bucket, what, err)
	}
	return fmt.Errorf("%s: %s failed: %T", bucket, what, err)
}

var plainCode = regexp.MustCompile(`^[A-Za-z]{0,64}$`)

// sanitizeCode returns an error code such as AccessDenied, or a fixed text for anything else.
func sanitizeCode(code string) string {
	if !plainCode.MatchString(code) {
		return "an unknown error"
	}
	return code
}

// Create implements backup.Destination.
func (b *Bucket) Create(ctx context.Context, name string) (backup.File, error) {
	c, err := b.connect()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	r, w := io.Pipe()
	up := &upload{PipeWriter: w, cancel: cancel, done: make(chan error, 1)}
	go func() {
		_, err := c.PutObject(ctx, b.cfg.Bucket, b.cfg.Prefix+name, r, -1, minio.PutObjectOptions{
			ContentType: "application/octet-stream", PartSize: partSize, Progress: stall.Progress(ctx),
		})
		err = b.describeError("put "+name, err)
		if err != nil {
			r.CloseWithError(err)
		}
		up.done <- err
	}()
	return up, nil
}

type upload struct {
	*io.PipeWriter
	cancel context.CancelFunc
	done   chan error
	ended  bool
}

// Commit implements backup.File.
func (u *upload) Commit() error {
	if u.ended {
		return nil
	}
	u.ended = true
	defer u.cancel()
	if err := u.Close(); err != nil {
		return err
	}
	return <-u.done
}

var errAborted = errors.New("the backup was aborted")

// Abort implements backup.File. The client deletes the uploaded parts. If that fails, the store's
// lifecycle rule for incomplete uploads deletes them later.
func (u *upload) Abort() {
	if u.ended {
		return
	}
	u.ended = true
	_ = u.CloseWithError(errAborted)
	<-u.done
	u.cancel()
}

// Open implements backup.Destination.
func (b *Bucket) Open(ctx context.Context, name string) (io.ReadCloser, error) {
	c, err := b.connect()
	if err != nil {
		return nil, err
	}
	o, err := c.GetObject(ctx, b.cfg.Bucket, b.cfg.Prefix+name, minio.GetObjectOptions{})
	if err != nil {
		return nil, b.describeError("get "+name, err)
	}
	return object{o, b, name}, nil
}

type object struct {
	*minio.Object
	b    *Bucket
	name string
}

func (o object) Read(p []byte) (int, error) {
	n, err := o.Object.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		err = o.b.describeError("get "+o.name, err)
	}
	return n, err
}

// List implements backup.Destination.
func (b *Bucket) List(ctx context.Context) ([]backup.Entry, error) {
	c, err := b.connect()
	if err != nil {
		return nil, err
	}
	var out []backup.Entry
	size := 0
	for o := range c.ListObjectsIter(ctx, b.cfg.Bucket, minio.ListObjectsOptions{Prefix: b.cfg.Prefix}) {
		if o.Err != nil {
			return nil, b.describeError("list", o.Err)
		}
		if size += 64 + len(o.Key); size > maxListing {
			return nil, fmt.Errorf("%s: list: there are too many objects: give the backups a prefix of their own", b)
		}
		name := strings.TrimPrefix(o.Key, b.cfg.Prefix)
		if strings.HasSuffix(name, backup.Suffix) && !strings.Contains(name, "/") {
			out = append(out, backup.Entry{Name: name, Size: o.Size})
		}
	}
	return out, ctx.Err()
}

// Remove implements backup.Destination.
func (b *Bucket) Remove(ctx context.Context, name string) error {
	c, err := b.connect()
	if err != nil {
		return err
	}
	return b.describeError("delete "+name,
		c.RemoveObject(ctx, b.cfg.Bucket, b.cfg.Prefix+name, minio.RemoveObjectOptions{}))
}
