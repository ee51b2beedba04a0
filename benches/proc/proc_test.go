package proc

import "testing"

func TestPreemptionsAreNotSleeps(t *testing.T) {
	const status = "Name:\trpc worker-12\nState:\tS (sleeping)\nvoluntary_ctxt_switches:\t7\nnonvoluntary_ctxt_switches:\t90\n"
	got, err := parseThread(status, "1500000000 4 5\n")
	if err != nil || got != (Thread{"rpc worker", true, ThreadUse{1.5, 7}}) {
		t.Errorf("%+v, %v", got, err)
	}
	if _, err := parseThread("Name:\trpc\n", "1 2 3"); err == nil {
		t.Error("a status without switches was accepted")
	}
}
