package target

import (
	"encoding/base64"
	"net/http"
	"net/http/httptest"
	"testing"
)

// TestSignature checks the example of RFC 9421, appendix B.2.5.
func TestSignature(t *testing.T) {
	r := httptest.NewRequest("POST", "http://example.com/foo?param=Value&Pet=dog", nil)
	r.Header = http.Header{"Date": {"Tue, 20 Apr 2021 02:07:55 GMT"}, "Content-Type": {"application/json"}}
	r.URL.Host = "example.com"
	key, err := base64.StdEncoding.DecodeString(
		"uzvJfB4u3N0Jy4T7NZ75MDVcr8zSTInedJtkgcu46YW4XByzNJjxBdtjUkdJPBtbmHhIDi6pcl8jsasjlTMtDQ==")
	if err != nil {
		t.Fatal(err)
	}
	signature, input := sign(r, []string{"date", "@authority", "content-type"},
		`;created=1618884473;keyid="test-shared-secret"`, key)
	if want := `("date" "@authority" "content-type");created=1618884473;keyid="test-shared-secret"`; input != want {
		t.Errorf("input %s", input)
	}
	if want := "pxcQw6G3AjtMBQjwo8XzkZf/bws5LelbaMk5rGIGtE8="; signature != want {
		t.Errorf("signature %s", signature)
	}
}
