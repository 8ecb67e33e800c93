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

// errInterrupted says that a signal has ended the command. Only the session knows what had been done by then.
var errInterrupted = errors.New("interrupted")

// RecordRequest notes a request that may reach a node.
func (s *Session) RecordRequest(method string) { s.sent.Store(method, true) }

// interrupted returns the text and the exit code of a command that a signal has ended.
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

// mayChange is true of every method that is not declared free of side effects. A repeatable method, such as Unseal, may have some.
func mayChange(method string) bool {
	name := strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", ".")
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))
	if err != nil {
		return true
	}
	options, _ := d.Options().(*descriptorpb.MethodOptions)
	return options.GetIdempotencyLevel() != descriptorpb.MethodOptions_NO_SIDE_EFFECTS
}
