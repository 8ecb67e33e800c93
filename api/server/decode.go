package server

import (
	"context"
	"net/http"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
)

// This file limits the memory that decoding a request allocates. Limiting the request size is not
// enough: an empty list element takes two bytes on the wire, but about a hundred when decoded.

const (
	// elementSize is the memory reserved for each decoded element, in bytes.
	elementSize = 512
	// rawElementSize is the memory reserved for each element of a web form or a Vault API request,
	// in bytes. It is less than elementSize, because most of those elements are never decoded. Keep
	// it small enough that a request with a secret of the maximum size (Limits.Value) fits in a
	// principal's memory quota.
	rawElementSize = 64
	// maxHeaderLines limits the number of header lines in an HTTP request, so that their memory
	// stays within callSize.
	maxHeaderLines = 100
)

// admitElements is called before a request with n elements is decoded. It rejects the request if n
// is too large, and otherwise reserves memory for the elements.
func admitElements(ctx context.Context, n int) error {
	if n > request.MaxElements {
		return apierror.Newf(hizov1.ReasonTooLarge,
			"the request has more than %d list elements and map entries: split it", request.MaxElements)
	}
	return reserveDecoded(ctx, n*elementSize)
}

// admitHeaders bounds the memory that the headers and the query of an HTTP request use.
func admitHeaders(r *http.Request) error {
	lines := 0
	for _, values := range r.Header {
		lines += len(values)
	}
	if lines > maxHeaderLines {
		return apierror.Newf(hizov1.ReasonTooLarge, "the request has more than %d header lines: send fewer",
			maxHeaderLines)
	}
	return admitElements(r.Context(), strings.Count(r.URL.RawQuery, "&"))
}

// reserveDecoded reserves the given number of bytes of memory for a decoded request. It does
// nothing for sizes up to callSize, because that much is already reserved for every call.
func reserveDecoded(ctx context.Context, size int) error {
	if a, ok := admissionOf(ctx); ok && size > callSize {
		return a.reserve(ctx, size)
	}
	return nil
}
