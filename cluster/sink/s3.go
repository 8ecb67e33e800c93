package sink

import (
	"cmp"
	"context"
	"crypto/md5"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/hex"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/hizo/hizo/cluster/backup/s3"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/outbound"
)

// selfTestLock is how long the self-test's object is locked. It must exceed the 15 minutes of clock
// skew that S3 allows.
const selfTestLock = 20 * time.Minute

// bucket stores objects in an S3-compatible store.
type bucket struct {
	client    *minio.Core
	transport *outbound.Transport
	name      string
	prefix    string
	lockFor   time.Duration // object lock duration; 0 if objects are not locked
}

// NewS3 returns a sender that stores objects in a bucket. The options are url, bucket, prefix,
// region, ca (PEM) and host-style. The credential has the format of AWS's shared credentials file,
// with one profile. An archive without a credential uses the role that Settings.ArchiveRole returns.
func NewS3(s Settings) (Sender, error) {
	options, err := onlyOptions(s, "url", "bucket", "prefix", "region", "ca", "host-style")
	if err != nil {
		return nil, err
	}
	u, err := url.Parse(options["url"])
	if err != nil || u.Host == "" || strings.TrimSuffix(options["url"], "/") != "https://"+u.Host {
		return nil, errors.New("option url: write https://HOST or https://HOST:PORT")
	}
	b := &bucket{
		name: options["bucket"], prefix: options["prefix"], lockFor: time.Duration(s.Sink.LockFor) * time.Millisecond,
	}
	if err := s3utils.CheckValidBucketName(b.name); err != nil {
		return nil, fmt.Errorf("option bucket: %w", err)
	}
	// an HTTP proxy could resolve ".." in the URL and reach another bucket
	if strings.Contains(b.prefix, "..") {
		return nil, errors.New(`option prefix can't contain ".."`)
	}
	// An archive may hold the only copy of an audit record, so its bucket must also be listed in
	// the node's configuration. The API requires two users to approve a sink, but that is not
	// enough: one privileged user could create a second account and give both approvals.
	bucketURL := "https://" + u.Host + "/" + b.name
	if s.Sink.Archive && s.ArchiveAllowed != nil && !s.ArchiveAllowed(bucketURL) {
		return nil, fmt.Errorf("this bucket is not allowed as an archive: add %s to audit.archive_buckets in the configuration of all nodes", bucketURL)
	}
	secure := &tls.Config{MinVersion: tls.VersionTLS12}
	if ca := options["ca"]; ca != "" {
		if secure.RootCAs, err = parseCA(ca); err != nil {
			return nil, err
		}
	}
	b.transport = outbound.New(outbound.Config{
		TLS: secure, Dial: s.Dial, KeepAlive: true, HeaderTimeout: time.Minute, MaxBody: 64 << 10,
		IsDownload: s3.IsGetObject,
	})
	config := &minio.Options{
		Secure: true, Region: cmp.Or(options["region"], "us-east-1"), BucketLookup: minio.BucketLookupPath,
		Transport: b.transport, MaxRetries: 1,
	}
	if byHost, err := strconv.ParseBool(cmp.Or(options["host-style"], "false")); err != nil {
		return nil, errors.New("option host-style: write true or false")
	} else if byHost {
		config.BucketLookup = minio.BucketLookupDNS
	}
	var role s3.Role
	if s.Sink.Archive && len(s.Credential.Reveal()) == 0 && s.ArchiveRole != nil {
		role = s.ArchiveRole(bucketURL)
	}
	if role != nil {
		err = role(u.Host, config)
	} else {
		config.Creds, err = accessKey(string(s.Credential.Reveal()))
	}
	if err != nil {
		return nil, err
	}
	if b.client, err = minio.NewCore(u.Host, config); err != nil {
		return nil, fmt.Errorf("option url: %w", err)
	}
	return newArchiver(s, b)
}

// accessKey parses an AWS credentials file. It does not use the S3 library's parser, which would
// run any program named in the file. That is unsafe, because the file comes from a client.
func accessKey(file string) (*credentials.Credentials, error) {
	const id, key = "aws_access_key_id", "aws_secret_access_key"
	values := map[string]string{}
	for line := range strings.Lines(file) {
		name, value, _ := strings.Cut(line, "=")
		values[strings.TrimSpace(name)] = strings.TrimSpace(value)
	}
	if values[id] == "" || values[key] == "" || strings.Count(file, id) > 1 {
		return nil, fmt.Errorf("--credential-file needs one line \"%s = …\" and one line \"%s = …\"", id, key)
	}
	return credentials.NewStaticV4(values[id], values[key], values["aws_session_token"]), nil
}

func (b *bucket) describeError(what string, err error) error {
	return s3.DescribeError("bucket "+b.name, what, err)
}

func (b *bucket) put(ctx context.Context, name string, write func(io.Writer) error) (string, error) {
	return b.putLocked(ctx, name, b.lockFor, write)
}

// putLocked uploads an object, with an object lock if lockFor is positive. It calls the `write`
// callback twice: once to compute the length and the checksums, and once to send the content. S3
// requires an MD5 checksum for locked objects.
func (b *bucket) putLocked(
	ctx context.Context, name string, lockFor time.Duration, write func(io.Writer) error,
) (string, error) {
	var size byteCount
	weak, strong := md5.New(), sha256.New()
	if err := write(io.MultiWriter(&size, weak, strong)); err != nil {
		return "", err
	}
	options := minio.PutObjectOptions{ContentType: "application/x-ndjson"}
	options.SetMatchETagExcept("*")
	if lockFor > 0 {
		options.Mode, options.RetainUntilDate = minio.Compliance, time.Now().Add(lockFor).UTC()
	}
	r, w := io.Pipe()
	var writer sync.WaitGroup
	defer writer.Wait()
	defer r.Close()
	writer.Go(func() { w.CloseWithError(write(w)) })
	info, err := b.client.PutObject(ctx, b.name, b.prefix+name, r, int64(size),
		base64.StdEncoding.EncodeToString(weak.Sum(nil)), hex.EncodeToString(strong.Sum(nil)), options)
	return info.VersionID, b.describeError("put "+name, err)
}

// open reads the specific version of the object that o.Version names. The latest version cannot be
// trusted: an object lock protects only one version, and anyone with write access could store a
// newer version under the same name.
func (b *bucket) open(ctx context.Context, o fsm.ArchiveObject) (io.ReadCloser, error) {
	r, _, _, err := b.client.GetObject(ctx, b.name, b.prefix+o.Name, minio.GetObjectOptions{VersionID: o.Version})
	return r, b.describeError("get the object", err)
}

func (b *bucket) checkDurable(ctx context.Context, o fsm.ArchiveObject) error {
	_, err := b.lockedUntil(ctx, o)
	return err
}

// lockedUntil returns when the object's lock expires. It returns an error if the object has no
// lock, if the lock has expired, or if the lock is not in compliance mode.
func (b *bucket) lockedUntil(ctx context.Context, o fsm.ArchiveObject) (time.Time, error) {
	if o.Version == "" || o.Version == "null" {
		return time.Time{}, errors.New("the store gave the object no version id")
	}
	lock, err := b.retention(ctx, o)
	switch {
	case err != nil:
		err = b.describeError("read the lock", err)
	case lock.Mode != minio.Compliance:
		err = errors.New("the store shows no lock in mode COMPLIANCE on the object")
	case lock.RetainUntilDate.Before(time.Now()):
		err = fmt.Errorf("its lock expired at %s: --lock-for has to be longer than the retention",
			lock.RetainUntilDate.Format(time.RFC3339))
	}
	return lock.RetainUntilDate, err
}

// objectLock is the response of GetObjectRetention.
type objectLock struct {
	Mode            minio.RetentionMode
	RetainUntilDate time.Time
	Code            string // S3 error code, set only in an error response
}

// retention reads an object's lock with S3's GetObjectRetention call. It builds the request by
// hand, because the S3 library cannot parse the response of versitygw, an S3-compatible server.
// HeadObject is no alternative, because versitygw omits the lock from that response once the object
// has a newer version.
func (b *bucket) retention(ctx context.Context, o fsm.ArchiveObject) (lock objectLock, err error) {
	signed, err := b.client.Presign(ctx, http.MethodGet, b.name, b.prefix+o.Name, selfTestLock,
		url.Values{"retention": {""}, "versionId": {o.Version}})
	if err != nil {
		return lock, err
	}
	request := &http.Request{URL: signed, Header: http.Header{}}
	response, err := b.transport.RoundTrip(request.WithContext(ctx))
	if err != nil {
		// report only the host, because the presigned URL contains the signature
		return lock, &url.Error{Op: "Get", URL: signed.Host, Err: err}
	}
	defer response.Body.Close()
	err = xml.NewDecoder(response.Body).Decode(&lock)
	if response.StatusCode != http.StatusOK {
		err = minio.ErrorResponse{StatusCode: response.StatusCode, Code: lock.Code}
	}
	return lock, err
}

// selfTest stores a test object. If the sink locks its objects, it then tries to break the lock,
// because some stores accept locks without enforcing them.
func (b *bucket) selfTest(ctx context.Context) error {
	if b.lockFor == 0 {
		_, err := b.putTestObject(ctx, 0)
		return err
	}
	if err := b.checkObjectLock(ctx); err != nil {
		return err
	}
	remove := func(o fsm.ArchiveObject) error {
		return b.client.RemoveObject(ctx, b.name, b.prefix+o.Name, minio.RemoveObjectOptions{VersionID: o.Version})
	}
	// First check that the access key can delete an unlocked object. Otherwise a denied delete
	// would not prove that the lock works.
	o, err := b.putTestObject(ctx, 0)
	if err != nil {
		return err
	}
	if err := remove(o); err != nil {
		return fmt.Errorf("%w: allow s3:DeleteObjectVersion below %strial/, and give the bucket no default retention",
			b.describeError("delete an object without a lock", err), b.prefix)
	}
	if o, err = b.putTestObject(ctx, selfTestLock); err != nil {
		return err
	}
	until, err := b.lockedUntil(ctx, o)
	if err != nil {
		return err
	}
	if err := b.expectDenied("delete a locked object", remove(o)); err != nil {
		return err
	}
	shorter := minio.PutObjectRetentionOptions{
		Mode: new(minio.Compliance), RetainUntilDate: new(until.Add(-time.Minute)), VersionID: o.Version,
	}
	if err := b.expectDenied("shorten a lock",
		b.client.PutObjectRetention(ctx, b.name, b.prefix+o.Name, shorter)); err != nil {
		return err
	}
	if still, err := b.lockedUntil(ctx, o); err != nil || !still.Equal(until) {
		return cmp.Or(err, errors.New("the store has changed the date of a lock"))
	}
	r, err := b.open(ctx, o)
	if err != nil {
		return err
	}
	defer r.Close()
	if text, err := io.ReadAll(io.LimitReader(r, 1<<10)); err != nil || string(text) != o.Name {
		return cmp.Or(err, errors.New("the store returns other bytes than it was given"))
	}
	return nil
}

func (b *bucket) checkObjectLock(ctx context.Context) error {
	lock, _, _, _, err := b.client.GetObjectLockConfig(ctx, b.name)
	if err != nil && minio.ToErrorResponse(err).Code != "ObjectLockConfigurationNotFoundError" {
		return b.describeError("ask for object lock", err)
	}
	versioning, err := b.client.GetBucketVersioning(ctx, b.name)
	if err == nil && (lock != "Enabled" || !versioning.Enabled()) {
		return fmt.Errorf("bucket %s can't lock objects: create a bucket with object lock on", b.name)
	}
	return b.describeError("ask for versioning", err)
}

func (b *bucket) putTestObject(ctx context.Context, lockFor time.Duration) (o fsm.ArchiveObject, err error) {
	o.Name = "trial/" + rand.Text()
	o.Version, err = b.putLocked(ctx, o.Name, lockFor, func(w io.Writer) error {
		_, err := io.WriteString(w, o.Name)
		return err
	})
	return o, err
}

// expectDenied checks that the store denied an S3 operation. The `response` argument is the
// operation's error. Depending on the store, a denial has status 400 or 403.
func (b *bucket) expectDenied(what string, response error) error {
	switch status := minio.ToErrorResponse(response).StatusCode; {
	case response == nil:
		return fmt.Errorf("bucket %s does not enforce locks: it lets this key %s", b.name, what)
	case status == http.StatusBadRequest || status == http.StatusForbidden:
		return nil
	}
	return b.describeError("try to "+what, response)
}

func (b *bucket) Close() error {
	b.transport.CloseIdleConnections()
	return nil
}
