package s3

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/hizo/hizo/cluster/target"
)

// tagName is the name of the IAM user tag in which Stage records its progress. The tag
// distinguishes an access key left behind by a crashed Raft leader from a key created by hand. The
// tag's value is one of:
//
//	SECRET ATTEMPT asked TIME   CreateAccessKey is sent next; TIME is in Unix seconds by the server's clock
//	SECRET ATTEMPT made KEY     the response has come, but the cluster may not have recorded it
//	SECRET ATTEMPT done -       there is no key that the cluster does not know
//
// SECRET is a hash of cluster, vault and path. ATTEMPT is the attempt's id in hexadecimal.
const tagName = "hizo-rotation"

// requestWindow is the longest expected delay between Hizo recording a CreateAccessKey request in
// the IAM user's progress tag (state "asked") and the server creating the key. If the response is
// lost, a key created within this window was probably created by Hizo.
const requestWindow = 10 * time.Second

// progressTag is the parsed value of the IAM user tag tagName. It is zero if the user has no tag
// for this secret.
type progressTag struct{ attempt, state, detail string }

// createdKey reports whether Hizo is known to have created the key.
func (t progressTag) createdKey(k accessKey) bool { return t.state == "made" && t.detail == k.ID }

// probablyCreatedKey reports whether the key was created right after Hizo sent a CreateAccessKey
// request whose response was lost.
func (t progressTag) probablyCreatedKey(k accessKey) bool {
	at, err := strconv.ParseInt(t.detail, 10, 64)
	after := k.Created.Sub(time.Unix(at, 0))
	return t.state == "asked" && err == nil && after >= 0 && after <= requestWindow
}

func (c *call) attempt() string { return hex.EncodeToString(c.a.ID[:]) }

func (c *call) secretHash() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%x/%s/%s", c.a.Cluster, c.a.Vault, c.a.Path))
	return hex.EncodeToString(sum[:8])
}

func (c *call) readTag(ctx context.Context) (progressTag, error) {
	a, err := c.callIAM(ctx, "ListUserTags")
	for _, tag := range a.Tags {
		if w := strings.Fields(tag.Value); tag.Key == tagName && len(w) == 4 && w[0] == c.secretHash() {
			return progressTag{w[1], w[2], w[3]}, err
		}
	}
	return progressTag{}, err
}

func (c *call) writeTag(ctx context.Context, state, detail string) error {
	value := strings.Join([]string{c.secretHash(), c.attempt(), state, detail}, " ")
	_, err := c.callIAM(ctx, "TagUser", "Tags.member.1.Key", tagName, "Tags.member.1.Value", value)
	return ignoreUnsupportedTags(err)
}

// ignoreUnsupportedTags returns nil if err is permanent, and err otherwise. A permanent error means
// that the server does not support or allow IAM user tags. Rotation still works without the tag
// that records its progress.
func ignoreUnsupportedTags(err error) error {
	if errors.Is(err, target.ErrPermanent) {
		return nil
	}
	return err
}
