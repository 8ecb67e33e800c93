package fsm

// Limits of the custom metadata of one path. They are those of Vault.
const (
	MaxMetadataKeys  = 64
	MaxMetadataKey   = 128 // bytes
	MaxMetadataValue = 512 // bytes
)

// Metadata holds the custom key-value pairs of a path. It is not encrypted and grants no
// permission. It is not part of Secret, because it may exist before the first version, and because
// each write stores Secret again.
type Metadata struct {
	Custom           []MetadataPair // sorted by key
	Created, Updated int64
}

// MetadataPair is one entry of Metadata.
type MetadataPair struct{ Key, Value string }

// MetadataPut changes the metadata of a path, which need not have a version. The result is
// CodeLimit if the result would be above a limit.
type MetadataPut struct {
	Vault, Path string
	Replace     bool // drop all entries first
	Set         []MetadataPair
	Unset       []string
}

func objMetadata(vault, path string) string { return "metadata/" + vault + "/" + path }

// Metadata returns the metadata of a path.
func (s *Store) Metadata(vault, path string) (Metadata, bool) {
	return read[Metadata](s, objMetadata(vault, path))
}
