package history

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// parse reads operations of the form "CALL RETURN KIND VALUE TOKEN TTL OUTCOME", with times in milliseconds.
func parse(t *testing.T, text string) (operations []Operation) {
	for line := range strings.SplitSeq(text, ";") {
		var o Operation
		if _, err := fmt.Sscan(line, &o.Call, &o.Return, &o.Kind, &o.Value, &o.Token, &o.TTL, &o.Outcome); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		o.Call, o.Return, o.TTL = o.Call*time.Millisecond, o.Return*time.Millisecond, o.TTL*time.Millisecond
		o.Value = strings.TrimPrefix(o.Value, "-")
		operations = append(operations, o)
	}
	return operations
}

func expect(t *testing.T, text string, want ...Violation) {
	verdict := Check(parse(t, text), time.Minute)
	var got []Violation
	for _, finding := range verdict.Findings {
		got = append(got, finding.Violation)
	}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) || len(verdict.Undecided) > 0 {
		t.Errorf("got %q, want %q; undecided: %q", got, want, verdict.Undecided)
	}
}

const (
	short   = "0 1 acquire a 5 100 yes;"
	endless = "0 1 acquire a 5 0 yes;"
)

func TestGoodHistoriesPass(t *testing.T) {
	for name, text := range map[string]string{
		"a release frees the name":            endless + "2 3 acquire b 0 0 no; 4 5 release a 0 0 yes; 6 7 acquire c 6 0 yes",
		"a lock expires":                      short + "100 101 acquire b 6 100 yes; 102 103 renew a 5 100 no",
		"a lock outlasts its TTL":             short + "500 501 read a 5 0 yes; 502 503 renew a 5 100 yes",
		"a waiter is granted the lock":        endless + "2 11 acquire b 6 0 yes; 10 12 release a 0 0 yes",
		"a reply comes after the lock's end":  "0 150 acquire a 5 100 yes; 110 111 acquire b 6 100 yes",
		"a token is read later":               "0 1 acquire a 0 0 yes; 2 3 read a 5 0 yes; 4 5 read a 0 0 yes",
		"an unknown acquire has no effect":    "0 1 acquire a 0 0 unknown; 2 3 read - 0 0 no",
		"an unknown acquire is late":          "0 1 acquire a 0 0 unknown; 2 3 release a 0 0 no; 4 5 read a 5 0 yes",
		"an unknown acquire causes refusals":  "0 1 acquire a 0 0 unknown; 2 3 acquire b 0 0 no",
		"an unknown release has an effect":    endless + "2 3 release a 0 0 unknown; 4 5 release a 0 0 no",
		"an unknown release has no effect":    endless + "2 3 release a 0 0 unknown; 4 5 read a 5 0 yes",
		"an unknown renewal promises nothing": short + "90 91 renew a 5 100 unknown; 101 102 read - 0 0 no",
		"concurrent releases":                 endless + "2 9 release a 0 0 no; 3 4 release a 0 0 yes",
	} {
		t.Run(name, func(t *testing.T) { expect(t, text) })
	}
}

func TestBadHistoriesFailBothChecks(t *testing.T) {
	for name, bad := range map[string]struct {
		text string
		want []Violation
	}{
		"a grant before the deadline":   {short + "50 51 acquire b 6 100 yes", []Violation{TwoHolders, Lost}},
		"a grant after a renewal":       {short + "90 91 renew a 5 100 yes; 150 151 acquire b 6 100 yes", []Violation{TwoHolders, Lost}},
		"concurrent grants":             {"0 2 acquire a 5 0 yes; 1 3 acquire b 6 0 yes", []Violation{TwoHolders}},
		"a late reply overlaps":         {"0 120 acquire a 5 100 yes; 50 51 acquire b 6 100 yes", []Violation{TwoHolders}},
		"a lock without a TTL vanishes": {endless + "9000 9001 read - 0 0 no", []Violation{Lost}},
		"a timely renewal is refused":   {short + "50 51 renew a 5 100 no", []Violation{Lost}},
		"a release finds no lock":       {endless + "2 3 release a 0 0 no", []Violation{Lost}},
		"a failed release has effect":   {endless + "2 3 release a 0 0 failed; 4 5 read - 0 0 no", []Violation{Lost}},
		"an unknown acquire displaces":  {short + "2 3 acquire b 0 100 unknown; 4 5 read b 6 0 yes", []Violation{TwoHolders, Lost}},
		"a released lock is back":       {endless + "2 3 release a 0 0 yes; 4 5 read a 5 0 yes", []Violation{Revived}},
		"an expired lock is back":       {short + "101 102 read - 0 0 no; 103 104 read a 5 0 yes", []Violation{Revived}},
		"a token changes":               {endless + "2 3 read a 6 0 yes", []Violation{ChangedToken}},
		"a token repeats":               {short + "101 102 acquire b 5 100 yes", []Violation{FallingToken}},
		"a token that is read falls":    {short + "101 102 acquire b 0 100 yes; 103 104 read b 4 0 yes", []Violation{FallingToken}},
		"a free name is refused":        {"0 1 acquire a 0 0 no", nil},
		"a failed acquire has effect":   {"0 1 acquire a 0 0 failed; 2 3 read a 5 0 yes", nil},
		"a refusal after the release":   {endless + "2 3 release a 0 0 yes; 4 5 acquire b 0 0 no", nil},
		"a waiter's token falls":        {"0 9 acquire b 4 0 yes; 1 2 acquire a 5 0 yes; 7 8 release a 0 0 yes", nil},
	} {
		t.Run(name, func(t *testing.T) { expect(t, bad.text, append(bad.want, NotLinearizable)...) })
	}
}

func TestATimeoutIsNotAPass(t *testing.T) {
	// Any subset of these may have been granted and expired, and none explains the last read.
	text := ""
	for i := range 60 {
		text += fmt.Sprintf("0 1 acquire v%d 0 %d unknown;", i, i+1)
	}
	verdict := Check(parse(t, text+"100 101 read other 0 0 yes"), 20*time.Millisecond)
	if len(verdict.Undecided) != 1 {
		t.Errorf("got %+v", verdict)
	}
}

func TestManyUnknownAcquiresAreDecided(t *testing.T) {
	text := ""
	for i := range 60 {
		text += fmt.Sprintf("%d %[1]d acquire v%[1]d 0 10 unknown;", i)
	}
	expect(t, text+"100 101 acquire a 0 10 no; 102 103 read - 0 0 no; 104 105 acquire b 0 10 no")
	expect(t, text+"100 101 read other 0 0 yes", NotLinearizable)
}

func TestOverrunIsMeasuredFromTheLastRenewal(t *testing.T) {
	got := Overrun(parse(t, short+"50 51 renew a 5 100 yes; 200 201 read a 5 0 yes"))
	if got != 49*time.Millisecond {
		t.Errorf("got %v", got)
	}
}
