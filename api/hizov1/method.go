package hizov1

// Repeatable reports whether a second call of a method changes nothing that the first call has not
// changed. The .proto files declare such methods by idempotency_level. All other methods are
// mutations, and their calls need a request id. method is a full name, such as
// SecretService_Put_FullMethodName.
func Repeatable(method string) bool { return repeatable[method] }
