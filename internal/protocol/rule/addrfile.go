package rule

import (
	"errors"
	"net/url"
	"path/filepath"
	"strings"
)

// AddrFilePath returns the path in file:/PATH or file:///PATH, and "" for any other entry of Join or
// Addrs. No TCP address has these forms, but an address of a program's own Network may.
func AddrFilePath(entry string) string {
	path, isFile := strings.CutPrefix(entry, "file:")
	path, isURL := strings.CutPrefix(path, "//")
	if decoded, err := url.PathUnescape(path); isURL && err == nil {
		path = decoded
	}
	switch rest, hasSlash := strings.CutPrefix(path, "/"); {
	case isFile && filepath.IsAbs(rest): // file:///C:/peers or file:C:\peers, on Windows
		return rest
	case isFile && hasSlash:
		return path
	}
	return ""
}

// AddrSyntax says whether a network takes address files in Join and Addrs.
type AddrSyntax bool

const (
	AddrsOnly     AddrSyntax = false // a program's own Network, which gets every entry unchanged
	AddrsAndFiles AddrSyntax = true  // TCP
)

// IsFile reports whether an entry of Join or Addrs names an address file.
func (s AddrSyntax) IsFile(entry string) bool { return bool(s) && AddrFilePath(entry) != "" }

// CheckEntry checks the form of an entry of Join or Addrs. A file need not exist yet.
func (s AddrSyntax) CheckEntry(entry string) error {
	rest, hasScheme := strings.CutPrefix(entry, "file:")
	switch {
	case !bool(s):
	case s.IsFile(entry):
		return nil
	case hasScheme && strings.Trim(rest, "0123456789") != "" && CheckTCPAddr(entry) != nil, // file:8900 is a host
		filepath.IsAbs(entry) && CheckAddr(entry) != nil:
		return errors.New("not of the form host:port; name an address file by its absolute path, as in file:/run/orders.peers")
	}
	return CheckAddr(entry)
}

// CheckOneNode returns an error if addr, which must be the address of one node, is an address file.
func (s AddrSyntax) CheckOneNode(addr string) error {
	if s.IsFile(addr) {
		return errors.New("an address file works only in Join and Addrs; give the node's own host:port")
	}
	return nil
}

// SharedName returns the part of an entry that is equal on all replicas. For a file that is its base
// name, because a scheduler may give each replica its own directory.
func (s AddrSyntax) SharedName(entry string) string {
	if s.IsFile(entry) {
		return filepath.Base(AddrFilePath(entry))
	}
	return entry
}

// CheckTCPEntry is CheckTCPAddr for an entry of Join or Addrs.
func CheckTCPEntry(entry string) error {
	if AddrsAndFiles.IsFile(entry) {
		return nil
	}
	return CheckTCPAddr(entry)
}
