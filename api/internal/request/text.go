package request

import (
	"cmp"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
)

// TextToBytes moves values and passwords from a request's text fields to its bytes fields, because
// services read only the bytes fields.
func TextToBytes(req any) error {
	switch r := req.(type) {
	case *hizov1.PutRequest:
		return moveFields(&r.Text, &r.Fields)
	case *hizov1.UpdateRequest:
		return moveFields(&r.Text, &r.Set)
	case *hizov1.LoginRequest:
		return movePassword(&r.PasswordText, &r.Password)
	case *hizov1.EnrollRequest:
		return movePassword(&r.PasswordText, &r.Password)
	case *hizov1.CreateUserRequest:
		return movePassword(&r.PasswordText, &r.Password)
	case *hizov1.SetPasswordRequest:
		return cmp.Or(movePassword(&r.PasswordText, &r.Password), movePassword(&r.CurrentText, &r.Current))
	case *hizov1.PutSinkRequest:
		return movePassword(&r.CredentialText, &r.Credential)
	case *hizov1.TestSinkRequest:
		return movePassword(&r.CredentialText, &r.Credential)
	}
	return nil
}

func moveFields(from *map[string]string, to *map[string][]byte) error {
	for field, text := range *from {
		if _, twice := (*to)[field]; twice {
			return apierror.Invalid("text", "a field is given as text and as bytes: send only one of them")
		}
		if *to == nil {
			*to = make(map[string][]byte)
		}
		(*to)[field] = []byte(text)
	}
	*from = nil
	return nil
}

func movePassword(from *string, to *[]byte) error {
	if *from == "" {
		return nil
	}
	if len(*to) > 0 {
		return apierror.Invalid("text", "a password or credential is given as text and as bytes: send only one of them")
	}
	*from, *to = "", []byte(*from)
	return nil
}
