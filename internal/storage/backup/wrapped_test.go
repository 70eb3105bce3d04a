package backup_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/internal/storage/backup"
)

// A reader refuses a backup that is packed or mixed with other output, and names the command that
// extracts the backup.
func TestWrappedBackupNamesItsFix(t *testing.T) {
	plain := stream(t, []byte("data"))
	var gzipped, tarred bytes.Buffer
	zw, tw := gzip.NewWriter(&gzipped), tar.NewWriter(&tarred)
	headerErr := tw.WriteHeader(&tar.Header{Name: "orders.chubby", Size: int64(len(plain))})
	_, err := io.MultiWriter(zw, tw).Write(plain)
	if err := errors.Join(headerErr, err, zw.Close(), tw.Close()); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct{ file, want string }{
		"gzip":        {gzipped.String(), "gunzip < FILE"},
		"tar":         {tarred.String(), "tar -xOf FILE"},
		"base64":      {base64.StdEncoding.EncodeToString(plain), "base64 -d"},
		"text before": {"hello\n" + string(plain), "tail -c +7 FILE"},
		"text after":  {string(plain) + "done\n", fmt.Sprintf("head -c %d FILE", len(plain))},
		"two backups": {string(plain) + "\n" + string(plain), fmt.Sprintf("tail -c +%d FILE", len(plain)+2)},
		"no backup":   {strings.Repeat("x", 1000), "corrupt backup"},
	} {
		_, err := io.ReadAll(backup.NewReader(strings.NewReader(c.file)))
		if !errors.Is(err, backup.ErrCorrupt) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want ErrCorrupt with %q", name, err, c.want)
		}
	}
}
