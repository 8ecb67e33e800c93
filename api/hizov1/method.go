package hizov1

// Repeatable reports whether a method is idempotent, as declared by idempotency_level in the .proto
// files. All other methods are mutations, and their calls need a request ID. The argument is a full
// method name, such as SecretService_Put_FullMethodName.
func Repeatable(method string) bool { return repeatable[method] }
