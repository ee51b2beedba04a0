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
    local root=${STELE_TEST_ROOT:-} ram_mib swap_mib kind limit_mib used_mib
    read -r ram_mib available_mib swap_mib < <(awk '
        { mib[$1] = int($2 / 1024) }
        END { if ("MemAvailable:" in mib) print mib["MemTotal:"], mib["MemAvailable:"], mib["SwapTotal:"] }
    ' "$root/proc/meminfo" 2>/dev/null) || return

    capacity_mib=$((ram_mib + swap_mib))
    while read -r kind limit_mib used_mib; do
        case $kind in
        ram)
            ram_mib=$(smaller "$ram_mib" "$limit_mib")
            available_mib=$(smaller "$available_mib" $((limit_mib - used_mib)))
            ;;
        swap) swap_mib=$(smaller "$swap_mib" "$limit_mib") ;;
        both) capacity_mib=$(smaller "$capacity_mib" "$limit_mib") ;;
        esac
    done < <(cgroup_limits "$root" 2>/dev/null)
    capacity_mib=$(smaller "$capacity_mib" $((ram_mib + swap_mib)))
}

smaller() { echo $(($1 < $2 ? $1 : $2)); }

# cgroup_limits ROOT: prints "ram|swap|both LIMIT USED_RAM" in MiB for each limit of this process's cgroup
# and its ancestors, in cgroups v1 or v2. A container may see its own cgroup as the top folder, and not
# under its path.
cgroup_limits() {
    local controllers path folder
    while IFS=: read -r _ controllers path; do
        [[ $controllers == '' || $controllers == memory ]] || continue
        path+=/
        while [[ $path == */* ]]; do
            path=${path%/*}
            folder=$1/sys/fs/cgroup/$controllers$path
            [[ -r $folder/memory.stat ]] || continue
            awk -v ram="$(cat "$folder/memory.max")" -v swap="$(cat "$folder/memory.swap.max")" '
                function report(kind, limit) {
                    if (limit ~ /^[0-9]+$/) printf "%s %.0f %.0f\n", kind, limit / 1048576, used / 1048576
                }
                $1 == "hierarchical_memory_limit" { ram = $2 }
                $1 == "hierarchical_memsw_limit" { both = $2 }
                $1 ~ /^(anon|total_rss)$/ { used = $2 }
                END { report("ram", ram); report("swap", swap); report("both", both) }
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
