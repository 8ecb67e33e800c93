package policy

// Actions on issuers and bindings. The resource is the System for issuers, and the Vault for bindings.
const (
	IssuerPut     Action = "issuer.put"
	IssuerList    Action = "issuer.list"
	IssuerGet     Action = "issuer.get"
	IssuerDelete  Action = "issuer.delete"
	BindingPut    Action = "binding.put"
	BindingList   Action = "binding.list"
	BindingGet    Action = "binding.get"
	BindingDelete Action = "binding.delete"
	BindingTest   Action = "binding.test"
)
