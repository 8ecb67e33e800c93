package keyring

import (
	"encoding/hex"

	"github.com/hizo/hizo/crypto/hybrid"
)

// PipelineKey derives the HPKE key pair for a pipeline's encrypted variables from the Pipeline key,
// which all pipelines share. salt is random and stored with the pipeline, so rotating the key pair
// or recreating the pipeline yields a different one. vault and pipeline must not contain NUL. It
// returns the key lookup errors of Keyring.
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
