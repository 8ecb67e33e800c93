package request

import (
	"filippo.io/age"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/crypto/shares"
)

// ParseOperators parses the key holders' age recipients. It rejects duplicates, because one person
// would hold two shares.
func ParseOperators(texts []string) ([]age.Recipient, error) {
	if len(texts) == 0 || len(texts) > MaxOperators {
		return nil, apierror.Invalid("operators",
			"name 1 to %d operators by their age recipients (`hizo operator keygen`)", MaxOperators)
	}
	seen := make(map[string]bool)
	out := make([]age.Recipient, 0, len(texts))
	for i, text := range texts {
		to, err := shares.ParseRecipient(text)
		if err != nil {
			return nil, apierror.Invalid("operators", "operator %d: %s", i+1, err)
		}
		if seen[text] {
			return nil, apierror.Invalid("operators",
				"operator %d has the same key as another: each share needs a holder of its own", i+1)
		}
		seen[text] = true
		out = append(out, to)
	}
	return out, nil
}

// MaxOperators is the maximum number of operators who hold a share of the root key.
const MaxOperators = 32
