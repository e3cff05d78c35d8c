package lab

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

// control is `struct control` of shim/shim.c, in shared memory.
type control struct {
	syncDelayMicroseconds atomic.Int64
	clockOffsetSeconds    atomic.Int64
}

// loadShim has the server load the library that run.sh has built beside this program.
func (n *Node) loadShim() {
	const size = int(unsafe.Sizeof(control{}))
	file := Must(os.Create(filepath.Join(n.directory, "control")))
	defer file.Close()
	Check(file.Truncate(int64(size)))
	memory := Must(syscall.Mmap(int(file.Fd()), 0, size, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED))
	n.control = (*control)(unsafe.Pointer(&memory[0]))
	library := filepath.Join(filepath.Dir(Must(os.Executable())), "shim.so")
	n.variables = append(n.variables, "LD_PRELOAD="+library, "FAULT_CONTROL="+file.Name())
}

// DelaySyncs makes each fsync take that much longer.
func (n *Node) DelaySyncs(delay time.Duration) {
	Logf("%s has its syncs delayed by %v", n.Name, delay)
	n.control.syncDelayMicroseconds.Store(delay.Microseconds())
}

// SetClock steps the wall clock to that far from the true time.
func (n *Node) SetClock(offset time.Duration) {
	Logf("%s has its wall clock off by %v", n.Name, offset)
	n.control.clockOffsetSeconds.Store(int64(offset.Seconds()))
}
