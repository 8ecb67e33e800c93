package lease

import (
	"errors"
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type failedCmd struct {
	List  failedListCmd  `cmd:"" help:"List leased users that could not be dropped, with the last error."`
	Retry failedRetryCmd `cmd:"" help:"Try again to drop users that could not be dropped."`
	Clear failedClearCmd `cmd:"" help:"Stop tracking users that could not be dropped. They remain on their servers and can still log in."`
}

type failedListCmd struct {
	Limit int `default:"0" help:"Maximum number of results; 0 shows all."`
}

func (c *failedListCmd) Run(s *cli.Session, cl *client.Client) error {
	return listLeases(s, c.Limit, func(after string, limit uint32) (*hizov1.ListLeasesResponse, error) {
		return cl.Leases().ListFailed(s.Ctx, &hizov1.ListFailedLeasesRequest{After: after, Limit: limit})
	})
}

// failedLeases holds the arguments that select failed leases. A failed lease is one whose database
// user could not be dropped.
type failedLeases struct {
	ID  []string `arg:"" optional:"" name:"id" help:"IDs of the leases."`
	All bool     `help:"Select all users that could not be dropped."`
}

type failedRetryCmd struct{ failedLeases }

func (c *failedRetryCmd) Run(s *cli.Session, cl *client.Client) error {
	return c.each(s, "tried again", func(r *hizov1.FailedLeasesRequest) (*hizov1.FailedLeasesResponse, error) {
		return cl.Leases().RetryFailed(s.Ctx, r)
	})
}

type failedClearCmd struct {
	failedLeases
	Yes bool `help:"Skip the confirmation prompt."`
}

func (c *failedClearCmd) Run(s *cli.Session, cl *client.Client) error {
	if err := s.Confirm("Remove these users from the list? They stay at their servers and can still log in.",
		c.Yes); err != nil {
		return err
	}
	return c.each(s, "cleared", func(r *hizov1.FailedLeasesRequest) (*hizov1.FailedLeasesResponse, error) {
		return cl.Leases().ClearFailed(s.Ctx, r)
	})
}

// each calls the `ask` function repeatedly until all selected leases are processed. The cluster
// handles only a limited number of leases per request.
func (c *failedLeases) each(
	s *cli.Session, done string, ask func(*hizov1.FailedLeasesRequest) (*hizov1.FailedLeasesResponse, error),
) error {
	if c.All == (len(c.ID) > 0) {
		return errors.New("no leases specified: pass their ids, or --all")
	}
	sum := &hizov1.FailedLeasesResponse{}
	for {
		r, err := ask(&hizov1.FailedLeasesRequest{Ids: c.ID, All: c.All})
		if err != nil {
			return err
		}
		sum.Leases += r.GetLeases()
		if !r.GetMore() {
			break
		}
	}
	return s.Show(sum, cli.Pair(done, fmt.Sprint(sum.GetLeases())))
}
