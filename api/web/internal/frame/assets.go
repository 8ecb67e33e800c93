package frame

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"crypto/sha256"
	"fmt"
	"net/http"
	"path"
	"strings"
)

// assetTypes maps extensions to content types. Package mime is avoided, because its results depend
// on the machine.
var assetTypes = map[string]string{
	".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".svg": "image/svg+xml",
}

// assetRoutes serves the files in assets/. These static files are the only responses that are
// compressed or cached. Pages are not compressed, because their compressed size could leak their
// content.
func (h *Handler) assetRoutes() {
	h.Asset("hizo.css", h.styles)
	entries, _ := files.ReadDir("assets") // cannot fail: the directory is embedded
	for _, entry := range entries {
		plain, _ := files.ReadFile("assets/" + entry.Name())
		h.Asset(entry.Name(), plain)
	}
}

// Asset serves a static file at /assets/NAME.
func (h *Handler) Asset(name string, plain []byte) {
	var compressed bytes.Buffer
	z := gzip.NewWriter(&compressed)
	_, _ = z.Write(plain)
	_ = z.Close()
	tag := fmt.Sprintf(`W/"%.12x"`, sha256.Sum256(plain))
	h.handle("GET /assets/"+name, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", cmp.Or(assetTypes[path.Ext(name)], "text/plain; charset=utf-8"))
		// always revalidate, because another node may run a different build
		w.Header().Set("Cache-Control", "no-cache")
		w.Header().Set("Vary", "Accept-Encoding")
		w.Header().Set("ETag", tag)
		switch {
		case r.Header.Get("If-None-Match") == tag:
			w.WriteHeader(http.StatusNotModified)
		case strings.Contains(r.Header.Get("Accept-Encoding"), "gzip"):
			w.Header().Set("Content-Encoding", "gzip")
			_, _ = w.Write(compressed.Bytes())
		default:
			_, _ = w.Write(plain)
		}
	})
}
