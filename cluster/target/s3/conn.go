package s3

import (
	"context"
	"crypto/sha256"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/signer"

	"github.com/hizo/hizo/cluster/target"
)

// awsResponse has the fields that are read from any S3 or IAM response.
type awsResponse struct {
	status    int
	date      time.Time // time of the response, by the server's clock
	seaweedFS bool      // whether the Server header names SeaweedFS

	Code    string      `xml:"Code"`
	IAMCode string      `xml:"Error>Code"`
	Made    accessKey   `xml:"CreateAccessKeyResult>AccessKey"`
	Keys    []accessKey `xml:"ListAccessKeysResult>AccessKeyMetadata>member"`
	Tags    []struct {
		Key, Value string
	} `xml:"ListUserTagsResult>Tags>member"`
}

type accessKey struct {
	ID      string    `xml:"AccessKeyId"`
	Secret  []byte    `xml:"SecretAccessKey"` // only in the response to CreateAccessKey
	User    string    `xml:"UserName"`
	Status  string    `xml:"Status"`
	Created time.Time `xml:"CreateDate"`
}

// key returns the access key with this ID from a ListAccessKeys response, or the zero key.
func (a awsResponse) key(id string) accessKey {
	for _, k := range a.Keys {
		if k.ID == id {
			return k
		}
	}
	return accessKey{}
}

var awsWord = regexp.MustCompile(`^\w{1,32}$`)

// sanitizeWord returns text unchanged if it looks like an error code or a key ID, and "?"
// otherwise. This keeps arbitrary server text out of error messages.
func sanitizeWord(text string) string {
	if !awsWord.MatchString(text) {
		return "?"
	}
	return text
}

// send sends one request, signed with AWS Signature Version 4. It makes an IAM call with the
// parameters in `form`, or calls ListBuckets if `form` is nil. For a status other than 200 it
// returns both the response and an error.
func (c *call) send(ctx context.Context, to *url.URL, key target.Login, form url.Values) (a awsResponse, err error) {
	if !key.IsSet() {
		return a, c.Permanent("a key is missing: the secret and the administrator's secret need the fields %s and %s",
			keyFields.UsernameField, keyFields.PasswordField)
	}
	method, service, region, action, body := http.MethodGet, "s3", c.region, "ListBuckets", form.Encode()
	if form != nil {
		method, service, region, action = http.MethodPost, "iam", c.iamRegion, form.Get("Action")
	}
	r, err := http.NewRequestWithContext(ctx, method, to.String(), strings.NewReader(body))
	if err != nil {
		return a, c.Permanent("cannot build a request for the address %s", to.Host)
	}
	if form != nil {
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	r.Header.Set("User-Agent", "hizo")
	r.Header.Set("X-Amz-Content-Sha256", fmt.Sprintf("%x", sha256.Sum256([]byte(body))))
	response, err := c.transport.RoundTrip(signer.SignV4WithServiceType(*r, key.Username, string(key.Password.Reveal()),
		"", region, service))
	if err != nil {
		return a, c.HTTPError(ctx, to, err)
	}
	defer response.Body.Close()
	a.status, a.seaweedFS = response.StatusCode, strings.HasPrefix(response.Header.Get("Server"), "SeaweedFS")
	if a.date, err = http.ParseTime(response.Header.Get("Date")); err != nil {
		a.date = time.Now()
	}
	if a.status == http.StatusOK && form == nil {
		return a, nil
	}
	text, err := io.ReadAll(response.Body)
	defer clear(text)
	if err != nil {
		return a, c.HTTPError(ctx, to, err)
	}
	if err := xml.Unmarshal(text, &a); err != nil {
		return a, c.Transient(nil, "%s responded to %s with status %d, and not in the format of AWS: check the address",
			to.Host, action, a.status)
	}
	a.Code += a.IAMCode
	return a, c.describeError(to, key, action, a)
}

// describeError converts a response to an error, or to nil on success.
func (c *call) describeError(to *url.URL, key target.Login, action string, a awsResponse) error {
	who := "the administrator's key"
	switch key.Username {
	case c.old.Username:
		who = "the current key"
	case c.new.Username:
		who = "the new key"
	}
	switch {
	case a.status == http.StatusOK:
		return nil
	// Check for clock skew first, because IAM uses the same error code for clock skew and for a
	// wrong key.
	case time.Since(a.date).Abs() > 15*time.Minute:
		return c.Transient(nil,
			"the clocks of %s and of this node differ by more than 15 minutes, so signatures are rejected", to.Host)
	case a.Code == "InvalidAccessKeyId", a.Code == "InvalidClientTokenId", a.Code == "SignatureDoesNotMatch":
		return c.Transient(target.ErrRejected, "%s rejects %s (%s)", to.Host, who, a.Code)
	case a.Code == "AccessDenied" && a.seaweedFS && (c.self || a.IAMCode != ""):
		return c.Permanent("%s does not allow iam:%s to %s: start SeaweedFS with -s3.iam.readOnly=false", to.Host,
			action, who)
	case a.Code == "AccessDenied" && a.seaweedFS:
		return c.Permanent("%s does not allow iam:%s to %s, and SeaweedFS ignores IAM policies for that: remove option "+
			"admin, so that the key rotates itself, or give the administrator the action Admin", to.Host, action, who)
	case a.Code == "AccessDenied":
		return c.Permanent("%s does not allow iam:%s to %s: its administrator has to allow that in a policy, also for the addresses of the nodes "+
			"(aws:SourceIp)", to.Host, action, who)
	case a.Code == "AuthorizationHeaderMalformed":
		return c.Permanent("%s is in another region: set option region", to.Host)
	case a.Code == "NoSuchEntity":
		return c.Permanent("%s does not know the user: check option username", to.Host)
	case a.status == http.StatusNotImplemented, a.status == http.StatusMethodNotAllowed, a.Code == "InvalidAction":
		return c.Permanent("%s does not know the call %s: check the options iam and endpoint", to.Host, action)
	}
	return c.Transient(nil, "%s responded to %s with status %d (%s)", to.Host, action, a.status, sanitizeWord(a.Code))
}

// callIAM calls an IAM action on the user whose keys are rotated. The params are pairs of a
// parameter name and its value.
func (c *call) callIAM(ctx context.Context, action string, params ...string) (awsResponse, error) {
	form := url.Values{"Action": {action}, "Version": {"2010-05-08"}}
	if c.user != "" {
		form.Set("UserName", c.user)
	}
	for i := 0; i < len(params); i += 2 {
		form.Set(params[i], params[i+1])
	}
	return c.send(ctx, c.iam, c.caller, form)
}

// list returns the IAM user's access keys. It also saves the user's name in c.user, because the IAM
// calls that read and write tags require it.
func (c *call) list(ctx context.Context) (awsResponse, error) {
	a, err := c.callIAM(ctx, "ListAccessKeys")
	if c.user == "" && len(a.Keys) > 0 {
		c.user = a.Keys[0].User
	}
	return a, err
}

// delete deletes an access key. It succeeds if the key no longer exists.
func (c *call) delete(ctx context.Context, id string) error {
	if a, err := c.callIAM(ctx, "DeleteAccessKey", "AccessKeyId", id); a.Code != "NoSuchEntity" {
		return err
	}
	return nil
}

// verifyKeyAt returns nil if an endpoint accepts a key. An AccessDenied response also shows that
// the key is valid, because the server checks permissions only after it has verified the signature.
func (c *call) verifyKeyAt(ctx context.Context, endpoint *url.URL, key target.Login) error {
	if a, err := c.send(ctx, endpoint, key, nil); a.Code != "AccessDenied" {
		return err
	}
	return nil
}

// verifyKey returns nil if all endpoints accept a key.
func (c *call) verifyKey(ctx context.Context, key target.Login) error {
	for _, endpoint := range c.endpoints {
		if err := c.verifyKeyAt(ctx, endpoint, key); err != nil {
			return err
		}
	}
	return nil
}

// checkRejectsUnknownKey checks that the endpoint rejects a nonexistent key. An endpoint that
// accepts every key cannot be used to verify keys.
func (c *call) checkRejectsUnknownKey(ctx context.Context, endpoint *url.URL) error {
	err := c.verifyKeyAt(ctx, endpoint, target.Login{
		Username: "AKIA0HIZO0NO0KEY0000", Password: target.NewPassword(40),
	})
	switch {
	case err == nil:
		return c.Permanent("%s does not reject a key that does not exist, so no key can be verified there: check option endpoint", endpoint.Host)
	case errors.Is(err, target.ErrRejected):
		return nil
	}
	return err
}
