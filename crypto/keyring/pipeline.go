package keyring

import (
	"encoding/hex"

	"github.com/hizo/hizo/crypto/hybrid"
)

// PipelineKey returns the HPKE key pair for the encrypted variables of a CI pipeline. The pair is
// derived from the pipeline's random salt and a base key that all pipelines share. The vault and
// pipeline names must not contain NUL. For errors, see Keyring.
func (kr *Keyring) PipelineKey(generation uint32, vault, pipeline string, salt []byte) (*hybrid.Key, error) {
	// Names contain no NUL, so two pipelines never have the same label.
	label := "pipeline/" + vault + "\x00" + pipeline + "\x00" + hex.EncodeToString(salt)
	seed, err := kr.Derive(Pipeline, generation, label, 32)
	if err != nil {
		return nil, err
	}
	defer seed.Wipe()
	return hybrid.DeriveKey(seed)
}
