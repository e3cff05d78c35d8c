package load

import (
	"fmt"
	"strings"
	"sync/atomic"
	"time"
)

// Churn writes large values to so many names in turn, until the returned function is called. That causes compactions, and
// with many names it takes up disk space. The history does not have these commands.
func Churn(addresses func() []string, names int, interval time.Duration) (stop func()) {
	var stopped atomic.Bool
	go func() {
		c := newClient(addresses)
		defer c.close()
		for i := 0; !stopped.Load(); i++ {
			value := strings.Repeat(string(rune('a'+i%26)), 60_000)
			name := fmt.Sprint("{churn}:", i%names)
			if reply, _ := c.do(name, "SET", name, value, "PX", "30000"); !reply.IsOK() {
				time.Sleep(25 * time.Millisecond)
			}
			time.Sleep(interval)
		}
	}()
	return func() { stopped.Store(true) }
}
