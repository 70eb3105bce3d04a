// Package discovery tests how real members find their cell through an address file, or through a DNS
// name with both IP families. The members run in virtual time.
package discovery
