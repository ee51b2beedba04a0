# Finds out how much memory a build may use, and how many jobs fit into it. Sourced by the build
# scripts. Tests set STELE_TEST_ROOT to a folder with their own proc/ and sys/.
# shellcheck shell=bash

# compiler_mib PROFILE: prints what rustc needs for the crate stele with one job. No other step of the
# build needs as much. docs/performance.md has the measurements.
compiler_mib() { if [[ $1 == release ]]; then echo 4000; else echo 3000; fi; }

# Sets two variables from the machine's memory and the limits of this process's cgroups:
#   available_mib   the memory that other programs leave now. The page cache counts as available.
#   capacity_mib    the memory that a build could get at best, including swap.
# Fails if the system does not report its memory.
read_memory() {
    local root=${STELE_TEST_ROOT:-} swap_mib limit_mib used_mib swap_limit_mib
    read -r capacity_mib available_mib swap_mib < <(awk '
        { mib[$1] = int($2 / 1024) }
        END { if ("MemAvailable:" in mib) print mib["MemTotal:"], mib["MemAvailable:"], mib["SwapTotal:"] }
    ' "$root/proc/meminfo" 2>/dev/null) || return

    while read -r limit_mib used_mib swap_limit_mib; do
        ((swap_mib <= ${swap_limit_mib:-$swap_mib})) || swap_mib=$swap_limit_mib
        ((capacity_mib <= limit_mib)) || capacity_mib=$limit_mib
        ((available_mib <= limit_mib - used_mib)) || available_mib=$((limit_mib - used_mib))
    done < <(cgroup_limits "$root" 2>/dev/null)
    capacity_mib=$((capacity_mib + swap_mib))
}

# cgroup_limits ROOT: prints "LIMIT USED [SWAP_LIMIT]" in MiB for this process's cgroup and its ancestors, in
# cgroups v1 or v2. A container may see its own cgroup as the top folder, and not under its path.
cgroup_limits() {
    local controllers path folder
    while IFS=: read -r _ controllers path; do
        [[ $controllers == '' || $controllers == memory ]] || continue
        path+=/
        while [[ $path == */* ]]; do
            path=${path%/*}
            folder=$1/sys/fs/cgroup/$controllers$path
            [[ -r $folder/memory.stat ]] || continue
            awk -v limit="$(cat "$folder/memory.max")" -v swap="$(cat "$folder/memory.swap.max")" '
                function mib(bytes) { return bytes ~ /^[0-9]+$/ ? sprintf("%.0f", bytes / 1048576) : "" }
                $1 == "hierarchical_memory_limit" { limit = $2 }
                $1 == "hierarchical_memsw_limit" { swap = sprintf("%.0f", $2 - limit) }
                $1 ~ /^(anon|total_rss)$/ { used = $2 }
                # cgroups v1 has no word for "unlimited", and reports about 2^63.
                END { if (mib(limit) != "" && limit < 2 ^ 62) print mib(limit), mib(used), mib(swap) }
            ' "$folder/memory.stat"
        done
    done <"$1/proc/self/cgroup"
}

# job_limit FIRST_MIB FURTHER_MIB: prints how many jobs may run at once, given the memory of the first
# job and of each further one. Prints nothing if every core can have a job. STELE_JOBS overrides it.
job_limit() {
    if [[ -n ${STELE_JOBS:-} ]]; then
        if [[ ! $STELE_JOBS =~ ^[1-9][0-9]*$ ]]; then
            echo "STELE_JOBS is \"$STELE_JOBS\": set it to a number from 1 up, or unset it." >&2
            return 1
        fi
        echo "$STELE_JOBS"
        return
    fi

    read_memory || return 0
    local jobs=$((available_mib < $1 ? 1 : 1 + (available_mib - $1) / $2))
    # nproc obeys OpenMP's variables, but Cargo does not.
    ((jobs >= $(env -u OMP_NUM_THREADS -u OMP_THREAD_LIMIT nproc))) || echo "$jobs"
}
