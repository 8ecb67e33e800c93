package client

import (
	"errors"
	"io"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/hizov1"
)

func TestJoinPages(t *testing.T) {
	a, b := &hizov1.Vault{Name: "a"}, &hizov1.Vault{Name: "b"}
	whole := &hizov1.ListVaultsResponse{Vaults: []*hizov1.Vault{a, b}}
	first := &hizov1.ListVaultsResponse{Vaults: []*hizov1.Vault{a}, Next: "a"}
	type pages map[string]*hizov1.ListVaultsResponse // list responses by cursor
	for name, tt := range map[string]struct {
		pages pages
		err   error
	}{
		"two pages":             {pages: pages{"": first, "a": {Vaults: []*hizov1.Vault{b}}}},
		"one page":              {pages: pages{"": whole}},
		"the second page fails": {pages{"": first}, io.EOF},
	} {
		request, all := &hizov1.ListVaultsRequest{}, &hizov1.ListVaultsResponse{}
		err := joinPages(request, all, func(request, page proto.Message) error {
			p := tt.pages[*request.(*hizov1.ListVaultsRequest).After]
			if p == nil {
				return io.EOF
			}
			proto.Merge(page, p)
			return nil
		})
		if !errors.Is(err, tt.err) || err == nil && !proto.Equal(all, whole) || request.After != nil {
			t.Errorf("%s: request %v, response %v, error %v", name, request, all, err)
		}
	}
}
