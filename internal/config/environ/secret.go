package environ

import (
	"fmt"
	"strings"
)

// The variables that hold a secret itself. They bypass Read and Value, whose errors quote the value.
const (
	SecretVar       = "CHUBBY_SECRET"
	SecondSecretVar = "CHUBBY_SECOND_SECRET"
)

// Secret returns the secret in the variable name, which equals that of a file with the same text. It
// accepts only hex, because all replicas would agree on a path or an unexpanded placeholder, and so run
// with a secret that anyone can guess. The error never quotes text.
func Secret(name, text string) ([]byte, error) {
	text = strings.TrimRight(text, "\r\n")
	if len(text) < 2*MinSecretBytes || strings.Trim(text, "0123456789abcdefABCDEF") != "" {
		return nil, fmt.Errorf("%s takes at least %d hex digits, as chubby secret prints them, without quotes or spaces; "+
			"check that it is not an unexpanded placeholder. For a path, or for a real secret of another form, "+
			"name the secret's file in %[1]s_FILE instead", name, 2*MinSecretBytes)
	}
	return []byte(text), nil
}
