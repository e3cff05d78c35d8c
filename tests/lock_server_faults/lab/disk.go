package lab

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
)

// Disk is the kind of disk that a lock server has.
type Disk int

const (
	PlainDisk    Disk = iota // for benchmarks: no shim, and so no disk or clock faults
	VolatileDisk             // can lose unsynced writes
	SmallDisk                // can be filled
)

func (n *Node) attach(disk Disk) {
	switch disk {
	case VolatileDisk:
		n.loadShim()
		Check(os.Mkdir(n.journal(), 0o755))
		n.variables = append(n.variables, "FAULT_JOURNAL="+n.journal())
	case SmallDisk:
		n.loadShim()
		Check(syscall.Mount("tmpfs", n.disk(), "tmpfs", 0, "size=256m"))
	}
}

func (n *Node) ballast() string { return filepath.Join(n.disk(), "ballast") }

// FillDisk leaves only so many bytes free on a SmallDisk.
func (n *Node) FillDisk(free int64) {
	file := Must(os.OpenFile(n.ballast(), os.O_WRONLY|os.O_CREATE, 0o644))
	defer file.Close()
	for {
		var status syscall.Statfs_t
		Check(syscall.Statfs(n.disk(), &status))
		excess := int64(status.Bavail)*int64(status.Bsize) - free
		if excess <= 0 {
			break
		}
		// In steps, because the whole call fails if the server takes some of the space meanwhile.
		err := syscall.Fallocate(int(file.Fd()), 0, Must(file.Stat()).Size(), min(excess, 1<<20))
		if !errors.Is(err, syscall.ENOSPC) && !errors.Is(err, syscall.EINTR) {
			Check(err)
		}
	}
	Logf("%s has %d bytes free", n.Name, free)
}

// FreeDisk undoes FillDisk.
func (n *Node) FreeDisk() {
	Check(os.Remove(n.ballast()))
	Logf("%s has room on its disk", n.Name)
}

// WipeDisk deletes the data of a server that is not running.
func (n *Node) WipeDisk() {
	Check(os.RemoveAll(n.data()))
	Logf("%s has an empty disk", n.Name)
}
