package server

import (
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// HTTP clients retry after a 5xx status, so a mutation that may have taken effect must not get one.
func TestUnknownOutcomeIsAborted(t *testing.T) {
	for code, want := range map[codes.Code]codes.Code{
		codes.Unknown: codes.Aborted, codes.Internal: codes.Aborted, codes.DeadlineExceeded: codes.Aborted,
		codes.Unavailable: codes.Unavailable,
	} {
		if got := status.Code(abortIfOutcomeUnknown(status.Error(code, ""))); got != want {
			t.Errorf("%v became %v, want %v", code, got, want)
		}
	}
}
