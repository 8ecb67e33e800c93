package cli

import (
	"errors"
	"path"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
)

// errInterrupted means that a signal interrupted the command. When Session.Fail prints it, it adds
// whether a mutating request had already been sent.
var errInterrupted = errors.New("interrupted")

// RecordRequest records that a request is about to be sent.
func (s *Session) RecordRequest(method string) { s.sent.Store(method, true) }

// interrupted returns the message and exit code for a command that a signal interrupted.
func (s *Session) interrupted() (string, int) {
	var changes []string
	for key := range s.sent.Range {
		if method := key.(string); mayChange(method) {
			changes = append(changes, path.Base(method))
		}
	}
	if len(changes) == 0 {
		return "interrupted: nothing was changed in the cluster", ExitLocalError
	}
	slices.Sort(changes)
	return "interrupted after a change had been sent to the cluster (" + strings.Join(changes, ", ") +
		"): check the current state before you repeat the command", ExitUnknownOutcome
}

// mayChange reports whether an RPC method can have side effects. It returns true unless the method
// is declared free of side effects: an idempotent method, such as Unseal, can still change state.
func mayChange(method string) bool {
	name := strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", ".")
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))
	if err != nil {
		return true
	}
	options, _ := d.Options().(*descriptorpb.MethodOptions)
	return options.GetIdempotencyLevel() != descriptorpb.MethodOptions_NO_SIDE_EFFECTS
}
