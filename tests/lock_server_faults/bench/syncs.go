package main

import (
	"runtime"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"tenure/tests/lock_server_faults/lab"
)

// syncDelay is added to each sync that interceptSyncs sees, in nanoseconds.
var syncDelay atomic.Int64

// interceptSyncs has the kernel hold each fsync and fdatasync for syncDelay, in all processes that the calling goroutine
// starts from now on. It uses seccomp_unotify(2), of Linux 5.19 or later, since etcd bypasses the C library and so the shim.
func interceptSyncs() {
	// The filter belongs to this thread.
	runtime.LockOSThread()
	const isEqual = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the system call
		{Code: isEqual, K: unix.SYS_FSYNC, Jt: 2},
		{Code: isEqual, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	// Without the second flag, each signal of Go's runtime would start the delay again.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		lab.Failf("seccomp: %v", errno)
	}
	go func() {
		for {
			var call struct { // struct seccomp_notif
				id uint64
				_  [72]byte
			}
			// This fails if the caller was interrupted or killed meanwhile.
			if _, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&call))); errno == 0 {
				time.AfterFunc(time.Duration(syncDelay.Load()), func() { resumeSync(listener, call.id) })
			}
		}
	}()
}

func resumeSync(listener uintptr, id uint64) {
	response := struct { // struct seccomp_notif_resp
		id    uint64
		_     [12]byte
		flags uint32
	}{id: id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	// Any other error means that the caller was killed.
	for errno := unix.EINTR; errno == unix.EINTR; {
		_, _, errno = unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&response)))
	}
}
