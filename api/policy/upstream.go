package policy

import (
	"regexp"
	"slices"

	"github.com/cedar-policy/cedar-go"
	"github.com/cedar-policy/cedar-go/types"
)

// Actions on upstreams: on the Upstream. Put policies decide about the first one too.
const (
	Connect        Action = "connect" // a broker gets the address and the credential; it neither needs nor implies Inject or Lease
	UpstreamPut    Action = "upstream.put"
	UpstreamCheck  Action = "upstream.check" // as Connect, for a SecurityEngineer
	UpstreamList   Action = "upstream.list"  // on the System, or on the Upstream that is shown
	UpstreamDelete Action = "upstream.delete"
)

const typeUpstream types.EntityType = "Hizo::Upstream"

// Upstream is an upstream. Its parent is its vault. It need not exist yet.
func Upstream(vault, upstream string) Resource {
	return Resource{uid: types.NewEntityUID(typeUpstream, types.String(vault+"/"+upstream)), vault: vault, path: upstream}
}

var upstreamWords = regexp.MustCompile(`Hizo::Upstream\b|Hizo::Action::"connect"`)

// NamesUpstreams reports whether a valid policy speaks of upstreams, which builds below feature level 6 do not know.
func NamesUpstreams(source Source) bool {
	list, _ := parse(source.Name, source.Text)
	return slices.ContainsFunc(list, func(p *cedar.Policy) bool { return upstreamWords.Match(p.MarshalCedar()) })
}
