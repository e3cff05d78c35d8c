package lab

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

var synced, notSynced = strings.Repeat("s", 700), strings.Repeat("u", 20_000)

// writer syncs its first argument to a file, and only writes the second.
const writer = `
#include <fcntl.h>
#include <string.h>
#include <unistd.h>
int main(int count, char **words) {
    int fd = open(words[1], O_WRONLY);
    size_t first = strlen(words[2]);
    return write(fd, words[2], first) < 0 || fdatasync(fd) < 0 || pwrite(fd, words[3], strlen(words[3]), first) < 0;
}`

func TestAPowerLossDamagesOnlyUnsyncedWrites(t *testing.T) {
	bin := t.TempDir()
	library, program := filepath.Join(bin, "shim.so"), filepath.Join(bin, "writer")
	Check(os.WriteFile(program+".c", []byte(writer), 0o600))
	Run("gcc", "-o", program, program+".c")
	Run("gcc", "-shared", "-fPIC", "-o", library, "../shim/shim.c")

	for _, before := range []string{"", strings.Repeat("o", 30_000)} {
		for _, damage := range Damages {
			journal, path := t.TempDir(), filepath.Join(t.TempDir(), "log")
			Check(os.WriteFile(path, []byte(before), 0o600))
			command := exec.Command(program, path, synced, notSynced)
			command.Env = []string{"LD_PRELOAD=" + library, "FAULT_JOURNAL=" + journal}
			// An earlier process was killed in the middle of a record.
			Check(os.WriteFile(filepath.Join(journal, "journal"), make([]byte, 20), 0o600))
			trimJournal(journal)
			Check(command.Run())

			total := losePower(journal, damage)
			tail, isKept := strings.CutPrefix(string(Must(os.ReadFile(path))), synced)
			if !isKept || strings.HasPrefix(tail, notSynced) || total != int64(len(notSynced)) {
				t.Errorf("%s: %d unsynced bytes; the synced ones are kept: %v; the tail is %q", damage, total, isKept, tail)
			}
			if damage == AllLost && tail != before[min(len(synced), len(before)):] {
				t.Errorf("the old bytes are not back: %q", tail)
			}
		}
	}
}
