// Package discovery tests how real members find their cell through an address file, or through a DNS
// name with both IP families, and what happens while DNS is down. The members run in virtual time.
package discovery
