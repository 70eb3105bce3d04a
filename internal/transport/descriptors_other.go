//go:build !unix

package transport

import "net"

// isLowOnDescriptors always reports false, because this system does not limit file descriptors.
func isLowOnDescriptors(net.Conn) bool { return false }
