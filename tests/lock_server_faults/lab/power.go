package lab

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
)

// Damage is what a power loss does to the writes that were not synced.
type Damage string

const (
	AllLost     Damage = "lost"
	TornTail    Damage = "cut off at a random byte"
	SectorsLost Damage = "lost in random sectors"
	Garbage     Damage = "replaced by garbage"
)

// Damages lists all kinds.
var Damages = []Damage{AllLost, TornTail, SectorsLost, Garbage}

const sectorSize = 512

// record is `struct record` of shim/shim.c.
type record struct{ Kind, Inode, Offset, Length, OldSize, OldLength int64 }

const syncRecord = 1

type write struct {
	record
	position int64 // in the journal
	oldBytes []byte
}

func (n *Node) journal() string { return filepath.Join(n.directory, "journal") }

// LosePower damages the unsynced writes of a killed server with a VolatileDisk, and returns the number of their bytes.
func (n *Node) LosePower(damage Damage) int64 {
	total := losePower(n.journal(), damage)
	Logf("%s lost power: %d unsynced bytes were %s", n.Name, total, damage)
	return total
}

func losePower(directory string, damage Damage) (total int64) {
	files, _ := unsynced(Must(os.ReadFile(filepath.Join(directory, "journal"))))
	for inode, writes := range files {
		file := Must(os.OpenFile(filepath.Join(directory, strconv.FormatInt(inode, 10)), os.O_WRONLY, 0))
		damageFile(file, writes, damage)
		Check(file.Close())
		for _, w := range writes {
			total += w.Length
		}
	}
	Check(os.RemoveAll(directory))
	Check(os.Mkdir(directory, 0o755))
	Check(os.WriteFile(filepath.Join(directory, "journal"), nil, 0o600))
	return total
}

// trimJournal removes a record that a kill has cut off, so that the next process can append to the journal.
func trimJournal(directory string) {
	if path := filepath.Join(directory, "journal"); exists(path) {
		_, length := unsynced(Must(os.ReadFile(path)))
		Check(os.Truncate(path, length))
	}
}

// unsynced returns the writes that no sync has covered, by inode, and the length of the whole records. A last record may
// be incomplete; its write never began.
func unsynced(journal []byte) (files map[int64][]write, length int64) {
	files = map[int64][]write{}
	reader := bytes.NewBuffer(journal)
	for {
		w := write{position: int64(len(journal) - reader.Len())}
		if binary.Read(reader, binary.NativeEndian, &w.record) != nil || int64(reader.Len()) < w.OldLength {
			return files, w.position
		}
		w.oldBytes = reader.Next(int(w.OldLength))
		if w.Kind != syncRecord {
			files[w.Inode] = append(files[w.Inode], w)
			continue
		}
		files[w.Inode] = slices.DeleteFunc(files[w.Inode], func(earlier write) bool { return earlier.position < w.Offset })
		if len(files[w.Inode]) == 0 {
			delete(files, w.Inode)
		}
	}
}

func damageFile(file *os.File, writes []write, damage Damage) {
	size := Must(file.Stat()).Size()
	// put changes bytes of a write, but does not extend a file that the server has truncated since.
	put := func(w write, content []byte, from, to int64) {
		if to = min(to, size-w.Offset); from < to {
			Must(file.WriteAt(content[from:to], w.Offset+from))
		}
	}
	kept := int64(0) // of the first write
	if damage == TornTail {
		writes = writes[rand.N(len(writes)):]
		kept = rand.N(max(writes[0].Length, 1))
	}
	seed := rand.Uint64()
	for i, w := range slices.Backward(writes) {
		old := make([]byte, w.Length)
		copy(old, w.oldBytes)
		switch {
		case damage == Garbage:
			for at := range old {
				old[at] = byte(rand.Uint32())
			}
			put(w, old, 0, w.Length)
		case damage == SectorsLost:
			for sector := w.Offset / sectorSize; sector*sectorSize < w.Offset+w.Length; sector++ {
				// All writes to a sector share its fate.
				if from := sector*sectorSize - w.Offset; rand.NewPCG(seed, uint64(sector)).Uint64()%2 == 0 {
					put(w, old, max(from, 0), min(from+sectorSize, w.Length))
				}
			}
		case i == 0:
			put(w, old, kept, w.Length)
		default:
			put(w, old, 0, w.Length)
		}
	}
	if damage == AllLost || damage == TornTail {
		durable := writes[0].OldSize
		if kept > 0 {
			durable = max(durable, writes[0].Offset+kept)
		}
		Check(file.Truncate(min(size, durable)))
	}
}
