// Package contracts tests package recipes against the third-party libraries whose interfaces it
// implements, and chubbyhttp.ToLeader with real web frameworks. It is a separate module, so that
// programs do not depend on these libraries through chubby.
package contracts
