package rule

import (
	"errors"
	"net/url"
	"path/filepath"
	"strings"
)

// ErrAddrFile is the error for an address file in the place of one node's address.
var ErrAddrFile = errors.New("an address file works only in Join and Addrs; give the node's own host:port")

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

// IsAddrFile reports whether an entry of Join or Addrs has the form of an address file.
func IsAddrFile(entry string) bool { return AddrFilePath(entry) != "" }

// CheckAddrOrFile checks the form of an entry of Join or Addrs. A file need not exist yet.
// readsFiles is false for a program's own Network.
func CheckAddrOrFile(entry string, readsFiles bool) error {
	rest, hasScheme := strings.CutPrefix(entry, "file:")
	switch {
	case !readsFiles:
	case IsAddrFile(entry):
		return nil
	case hasScheme && strings.Trim(rest, "0123456789") != "" && CheckTCPAddr(entry) != nil, // file:8900 is a host
		filepath.IsAbs(entry) && CheckAddr(entry) != nil:
		return errors.New("not of the form host:port; name an address file by its absolute path, as in file:/run/orders.peers")
	}
	return CheckAddr(entry)
}
