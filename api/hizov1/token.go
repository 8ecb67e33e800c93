package hizov1

import "slices"

// tokenless lists the methods that need no token.
var tokenless = []string{
	AuthService_Login_FullMethodName,
	AuthService_LoginWorkload_FullMethodName,
	AuthService_LoginCertificate_FullMethodName,
	AuthService_LoginToken_FullMethodName,
	AuthService_LoginSPIFFE_FullMethodName,
	AuthService_Enroll_FullMethodName,
	SecretService_Start_FullMethodName,
	ClusterService_Init_FullMethodName,
	ClusterService_Unseal_FullMethodName,
	ClusterService_ApproveAccess_FullMethodName,
	SSOService_GetSSOStatus_FullMethodName,
	SSOService_BeginDevice_FullMethodName,
	SSOService_LoginDevice_FullMethodName,
}

// NeedsToken reports whether a client must log in before it calls a method. The argument is a full
// gRPC method name, such as "/hizo.v1.SecretService/Reveal".
func NeedsToken(method string) bool { return !slices.Contains(tokenless, method) }
