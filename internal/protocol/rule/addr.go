package rule

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"unicode"
)

// CheckAddr checks the form of an address, not whether a node listens there. It accepts any text as
// the port, because a program's own Network may.
func CheckAddr(addr string) error {
	host, port, err := net.SplitHostPort(addr)
	if err == nil && port != "" && !strings.ContainsFunc(host, func(r rune) bool { return r <= ' ' }) {
		return nil
	}
	switch cause := diagnoseAddr(addr); {
	case cause != "":
		return errors.New("not of the form host:port; " + cause)
	case err != nil:
		return fmt.Errorf("not of the form host:port: %v", err)
	}
	return errors.New("not of the form host:port; the port is missing")
}

// CheckTCPAddr is CheckAddr for an address that must work with TCP: its port is a number up to
// 65535, or the name of a service.
func CheckTCPAddr(addr string) error {
	if err := CheckAddr(addr); err != nil {
		return err
	}
	_, port, _ := net.SplitHostPort(addr)
	if _, err := net.LookupPort("tcp", port); err == nil {
		return nil
	}
	if cause := diagnoseAddr(addr); cause != "" {
		return errors.New("not of the form host:port; " + cause)
	}
	return fmt.Errorf("not of the form host:port; the port %q is no number from 1 to 65535", port)
}

// diagnoseAddr describes a common mistake in an address that should be host:port, or returns "" if
// it finds none.
func diagnoseAddr(addr string) string {
	scheme, _, isURL := strings.Cut(addr, "://")
	colons := strings.Count(addr, ":")
	switch {
	case isURL:
		return "it is a URL: leave out " + scheme + ":// and any path"
	case strings.Contains(addr, "#"):
		return "it has a comment: put the comment on a line of its own"
	case strings.ContainsFunc(addr, unicode.IsSpace):
		return "it has a blank: put commas between addresses"
	case strings.Contains(addr, ";"):
		return "it has a semicolon: put commas between addresses"
	case strings.Contains(addr, ","):
		return "it has a comma, and only one address belongs here"
	case strings.ContainsAny(addr, `"'`):
		return "leave the quotes out"
	case colons < 2 || strings.Contains(addr, "["):
		return ""
	case isIP(addr), isIP(addr[:strings.LastIndex(addr, ":")]):
		return "an IPv6 address stands in brackets, as in [fd00::1]:8900"
	}
	return "it has more than one colon"
}

func isIP(text string) bool {
	_, err := netip.ParseAddr(text)
	return err == nil
}
