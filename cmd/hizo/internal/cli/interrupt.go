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

// errInterrupted means that a signal interrupted the command. For this error, Session.Fail also
// tells the user whether a mutating request had already been sent.
var errInterrupted = errors.New("interrupted")

// RecordRequest records that an RPC is about to be sent. If the command is interrupted, the
// recorded methods show whether it may have changed the cluster.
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

// mayChange reports whether an RPC method can change the cluster's state. It returns false only for
// methods whose protobuf idempotency level is NO_SIDE_EFFECTS. Methods that are merely idempotent,
// such as Unseal, still change state.
func mayChange(method string) bool {
	name := strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", ".")
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))
	if err != nil {
		return true
	}
	options, _ := d.Options().(*descriptorpb.MethodOptions)
	return options.GetIdempotencyLevel() != descriptorpb.MethodOptions_NO_SIDE_EFFECTS
}
