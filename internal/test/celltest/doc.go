// Package celltest tests whole cells through the public API.
package celltest
