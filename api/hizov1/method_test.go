package hizov1

import (
	"regexp"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// Read methods must be declared idempotent, so that clients retry them instead of reporting an
// unknown outcome.
func TestReadsAreDeclared(t *testing.T) {
	reads := regexp.MustCompile(`^(Get|List|Show|Search|Versions|History|Explain|WhoAmI)`)
	found := 0
	protoregistry.GlobalFiles.RangeFilesByPackage("hizo.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				name := string(service.Methods().Get(j).Name())
				if !reads.MatchString(name) {
					continue
				}
				found++
				if !Repeatable("/" + string(service.FullName()) + "/" + name) {
					t.Errorf("%s/%s changes nothing: declare its idempotency_level in the .proto file",
						service.Name(), name)
				}
			}
		}
		return true
	})
	if found < 25 {
		t.Errorf("only %d methods found", found)
	}
	for _, method := range []string{
		SecretService_Put_FullMethodName, ClusterService_Init_FullMethodName, "/grpc.health.v1.Health/Check",
	} {
		if Repeatable(method) {
			t.Errorf("%s is repeatable", method)
		}
	}
}
