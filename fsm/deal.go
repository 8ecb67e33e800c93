package fsm

// Nodes unseal each other with shares: the root key is split among them, and a threshold of shares
// opens it. Splitting it is a deal. The leader proposes a deal and sends each node its share. Once
// enough nodes have proven that they hold theirs, it commits the deal, and the shares of older
// deals are destroyed.

// Deal is one split of the root key among nodes.
type Deal struct {
	Number         uint64 // set by Apply: Raft index of the proposal
	Body           []byte // crypto/shares.Deal, encoded: public data by which nodes check their shares
	Members        []string
	Threshold      int
	Root           []byte // root key, encrypted under the key that the shares open
	RootGeneration uint32
	Provers        []string // set by DealCommit: the nodes that proved their shares
	Changed        uint64
}

func (o *Deal) changed() uint64 { return o.Changed }

// DealPropose opens a deal. One deal can be open at a time.
type DealPropose struct{ Deal Deal }

// DealCommit puts the open deal in force. It needs proofs from a majority of the deal's members and
// from one node more than the threshold. With fewer, one lost node could leave too few shares.
type DealCommit struct {
	Number  uint64
	Provers []string
}

// DealAbort drops the open deal.
type DealAbort struct{ Number uint64 }

// DealRetire says that every prover knows of the deal in force. Shares of older deals may be
// destroyed then.
type DealRetire struct{ Number uint64 }

// ShareRelease records that Holder sends its share to Node. Holder waits for this record before it
// sends anything.
type ShareRelease struct {
	Deal   uint64
	Holder string
	Node   string
	Nonce  []byte // random, so that the holder recognises its record
}

const prefixDeal = "deal/"

func objDeal(number uint64) string { return prefixDeal + string(be64(number)) }

// Deal returns a deal that is open or in force, or was in force and is not retired yet.
func (s *Store) Deal(number uint64) (Deal, bool) { return read[Deal](s, objDeal(number)) }

// Deals lists the deals that are not retired, oldest first.
func (s *Store) Deals() []Deal { return list[Deal](s, prefixDeal) }
