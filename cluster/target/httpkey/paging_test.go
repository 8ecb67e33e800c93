package httpkey_test

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/httpkey"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
	"github.com/hizo/hizo/crypto/secret"
)

// keyService is a fake of two services whose key lists have pages.
//
//   - OpenAI, according to the Python package openai 3.76.1 (resources/admin/organization/projects):
//     the list covers the whole project, has at most 100 keys a page, sets has_more, and continues
//     with the parameter `after`.
//   - Gitea, according to the operation userGetTokens of its API v1: the list has at most 50 tokens a
//     page, and continues with the parameter `page`.
type keyService struct {
	*httptest.Server
	mu   sync.Mutex
	keys []fakeKey
	// lag is the number of logins for which a deleted key keeps working. deleted holds the
	// remaining number of logins for each deleted key.
	lag     int
	deleted map[string]int
}

type fakeKey struct {
	ID    string `json:"id"`
	Name  string `json:"name"`
	value string
}

// otherKeys is the number of keys that precede the rotated ones in the list.
const otherKeys = 100

func startKeyService(t *testing.T) *keyService {
	s, mux := &keyService{deleted: map[string]int{}}, http.NewServeMux()
	for range otherKeys {
		s.add("of another team")
	}
	// handle registers a handler for the given URL patterns. If admin is true, a request without
	// basic authentication must carry OpenAI's admin key. All other requests must carry a key that
	// s.accepts.
	handle := func(admin bool, respond func(http.ResponseWriter, *http.Request) any, patterns ...string) {
		for _, pattern := range patterns {
			mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
				s.mu.Lock()
				defer s.mu.Unlock()
				_, key, basic := r.BasicAuth()
				if !basic {
					_, key, _ = strings.Cut(r.Header.Get("Authorization"), " ")
				}
				if admin && !basic && key != "sk-admin-key" || (!admin || basic) && !s.accepts(key) {
					w.WriteHeader(http.StatusUnauthorized)
					return
				}
				if project := r.PathValue("project"); project != "" && project != "proj_1" {
					w.WriteHeader(http.StatusNotFound)
					return
				}
				_ = json.NewEncoder(w).Encode(respond(w, r)) // tests cut connections
			})
		}
	}
	const project, user = "/v1/organization/projects/{project}/", "/api/v1/users/svc_1/"
	handle(false, func(http.ResponseWriter, *http.Request) any { return nil }, "GET /v1/models", "GET /api/v1/user")
	handle(true, func(_ http.ResponseWriter, r *http.Request) any {
		var k fakeKey
		_ = json.NewDecoder(r.Body).Decode(&k) // the name is optional
		k = s.add(k.Name)
		return map[string]string{"id": k.ID, "value": k.value, "sha1": k.value}
	}, "POST "+project+"service_accounts/svc_1/api_keys", "POST "+user+"tokens")
	handle(true, func(w http.ResponseWriter, r *http.Request) any {
		if i := s.index(r.PathValue("id")); i < 0 {
			w.WriteHeader(http.StatusNotFound)
		} else {
			s.deleted[s.keys[i].value] = s.lag
			s.keys = slices.Delete(s.keys, i, i+1)
		}
		if strings.HasPrefix(r.URL.Path, user) {
			w.WriteHeader(http.StatusNoContent)
		}
		return nil
	}, "DELETE "+project+"api_keys/{id}", "DELETE "+user+"tokens/{id}")
	handle(true, func(_ http.ResponseWriter, r *http.Request) any {
		rest := s.keys[s.index(r.FormValue("after"))+1:]
		return map[string]any{"data": rest[:min(len(rest), 100)], "has_more": len(rest) > 100}
	}, "GET "+project+"api_keys")
	handle(true, func(w http.ResponseWriter, r *http.Request) any {
		page, _ := strconv.Atoi(r.FormValue("page")) // the default is the first page
		rest := s.keys[min(len(s.keys), 50*max(0, page-1)):]
		if len(rest) > 50 {
			w.Header().Set("Link", `<https://elsewhere.example/>; rel="next"`)
		}
		return rest[:min(len(rest), 50)]
	}, "GET "+user+"tokens")
	s.Server = httptest.NewUnstartedServer(mux)
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.StartTLS()
	t.Cleanup(s.Close)
	return s
}

func (s *keyService) add(name string) fakeKey {
	s.keys = append(s.keys, fakeKey{"key_" + rand.Text(), name, "sk-" + rand.Text()})
	return s.keys[len(s.keys)-1]
}

func (s *keyService) index(id string) int {
	return slices.IndexFunc(s.keys, func(k fakeKey) bool { return k.ID == id })
}

func (s *keyService) accepts(key string) bool {
	s.deleted[key]--
	return s.deleted[key] >= 0 || slices.ContainsFunc(s.keys, func(k fakeKey) bool { return k.value == key })
}

func (s *keyService) login(v target.Value) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.accepts(string(v["password"].Reveal())) {
		return errors.New("the key is rejected")
	}
	return nil
}

func (s *keyService) count(testing.TB) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.keys) - otherKeys
}

// attempt creates a key at the service, and returns a target.Attempt that rotates that key.
func (s *keyService) attempt(description string) target.Attempt {
	k := s.add("made by hand")
	old := targettest.Login("svc_1", k.value)
	old["key_id"] = secret.Copy([]byte(k.ID))
	return target.Attempt{
		Config: map[string]string{"description": description, "url": s.URL, "ca": targettest.Certificate(s.Server)},
		Admin:  target.Value{"key": secret.Copy([]byte("sk-admin-key")), "id": secret.Copy([]byte("proj_1"))},
		Vault:  "ml", Path: "key", Old: old,
	}
}

func TestOpenAI_Slow(t *testing.T) {
	through := func(config map[string]string, port int) map[string]string {
		return targettest.With(maps.Clone(config), "url", servertest.URL(port))
	}
	targettest.Target(t, func(t *testing.T) targettest.Subject {
		s := startKeyService(t)
		a, port := s.attempt("openai"), int(netip.MustParseAddrPort(s.Listener.Addr().String()).Port())
		proxy := servertest.StartProxy(t, port)
		return targettest.Subject{
			Kind: "http-key", Target: httpkey.New(targettest.Loopback), Config: through(a.Config, proxy.Port),
			Through: through, Admin: a.Admin, First: a.Old, Login: s.login, Count: s.count,
			Server: targettest.Server{
				Port: port, Stop: func(testing.TB) { proxy.Cut(0) }, Start: func(testing.TB) { proxy.Thaw() },
			},
			Overlap: true, External: true, Sessionless: true, ServerGenerates: true,
		}
	})
}

// The current key and an orphaned key are beyond the first page, and both must be revoked.
func TestKeyListsWithPages(t *testing.T) {
	for _, description := range []string{"openai", "gitea"} {
		t.Run(description, func(t *testing.T) {
			s, to := startKeyService(t), httpkey.New(targettest.Loopback)
			a := s.attempt(description)
			for a.ID[0] = range byte(2) {
				_ = targettest.DryRunAndStage(t, to, &a, "") // it fails the test on an error
			}
			targettest.Finish(t, to, a)
			if s.login(a.New) != nil || s.count(t) != 1 {
				t.Errorf("%d keys are left; the new one: %v", s.count(t), s.login(a.New))
			}
		})
	}
}

// If a service description configures pagination incorrectly, so that only part of the key list is
// read, the rotation must fail.
func TestPartialKeyListsAreRejected(t *testing.T) {
	for _, c := range []struct{ description, from, to, want string }{
		{"openai", ", after: after", "", "has more pages"},
		{"gitea", ", page: page", "", "has more pages"},
		{"openai", "after: after", "after: cursor", "does not select the next page"},
		{"gitea", "page: page", "page: p", "does not select the next page"},
	} {
		text, err := os.ReadFile("descriptions/" + c.description + ".yaml")
		if err != nil {
			t.Fatal(err)
		}
		a := startKeyService(t).attempt(strings.Replace(string(text), c.from, c.to, 1))
		_ = targettest.DryRunAndStage(t, httpkey.New(targettest.Loopback), &a, c.want) // it checks the error
	}
}

// OpenAI caches authentication results (openai 3.76.1, api_keys.update), so a deleted key can keep
// working for a moment. The step that revokes the key must be retried until the service rejects the
// key.
func TestDeletedKeyWorksForAMoment(t *testing.T) {
	s, to := startKeyService(t), httpkey.New(targettest.Loopback)
	s.lag = 3
	a := s.attempt("openai")
	_ = targettest.DryRunAndStage(t, to, &a, "") // it fails the test on an error
	for range 2 {
		if err := to.Retire(t.Context(), a); target.IsPermanent(err) || !strings.Contains(fmt.Sprint(err), "still accepts") {
			t.Fatalf("while the old key works: %v", err)
		}
	}
	if err := errors.Join(to.Retire(t.Context(), a), s.login(a.New)); err != nil || s.login(a.Old) == nil {
		t.Fatalf("the old key works, or: %v", err)
	}
}
