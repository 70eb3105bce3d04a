// Package shellenv keeps the settings in a developer's shell away from tests. The tutorial and the
// guide leave variables such as CHUBBY_PEERS exported.
package shellenv

import (
	"os"
	"strings"
)

// Hide unsets every CHUBBY_ variable of this process. Call it in the TestMain of a package whose tests
// load settings from the environment, because a parallel test cannot change the environment.
func Hide() {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "CHUBBY_") {
			os.Unsetenv(name)
		}
	}
}
