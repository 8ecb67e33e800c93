package request

import (
	"filippo.io/age"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/crypto/shares"
)

// ParseKeyHolders parses the key holders' public keys, which are recipients in the age encryption
// format. It rejects duplicates, because a key holder who is listed twice would get two key shares.
func ParseKeyHolders(texts []string) ([]age.Recipient, error) {
	if len(texts) == 0 || len(texts) > MaxKeyHolders {
		return nil, apierror.Invalid("key_holders",
			"name 1 to %d key holders by their age recipients (`hizo operator keygen`)", MaxKeyHolders)
	}
	seen := make(map[string]bool)
	out := make([]age.Recipient, 0, len(texts))
	for i, text := range texts {
		to, err := shares.ParseRecipient(text)
		if err != nil {
			return nil, apierror.Invalid("key_holders", "key holder %d: %s", i+1, err)
		}
		if seen[text] {
			return nil, apierror.Invalid("key_holders",
				"key holder %d has the same key as another: each share needs a holder of its own", i+1)
		}
		seen[text] = true
		out = append(out, to)
	}
	return out, nil
}

// MaxKeyHolders is the maximum number of key holders who hold a share of the root key.
const MaxKeyHolders = 32
