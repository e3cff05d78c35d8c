// What the manual's Go recipes take for granted.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/bsm/redislock"
	"github.com/redis/go-redis/v9"
)

func main() {
	ctx, password := context.Background(), os.Getenv("TENURE_PASSWORD")
	RECIPE(sentinel)
	lock, err := redislock.Obtain(ctx, locks, "report", 30*time.Second, nil)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("held", locks.Exists(ctx, "report").Val())
	if err := lock.Release(ctx); err != nil {
		log.Fatal(err)
	}
}
