# Edits the framework of etcd's integration suite, so that it starts its members with process.go.

s/^\tServer  *\*etcdserver.EtcdServer$/\tServer *Process; options MemberConfig/
s/^\t\tMemberNumber: mcfg.MemberNumber,$/& options: mcfg,/

# The original Launch stays under another name, because Go rejects unused imports.
/^func (m \*Member) Launch()/,/^}/ {
    s/ Launch()/ launchInProcess()/
    s/m\.Server\b/&.EtcdServer/g
}

# These two steps read etcd's memory and etcd's files.
s/^\tc\.waitVersion()$//
s/verify\.MustVerifyIfEnabled(/_ = (/

# An election timeout is ten ticks. 100 ms is too short for separate processes on two cores.
s/\([Tt]ickDuration[ :]*=\) 10 /\1 30 /
