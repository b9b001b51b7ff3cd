# The chart of endurance.py. Arguments: its samples, the SVG file, and the minutes at which the outage began and ended.
set terminal svg size 860,520 font "sans-serif,13" background "white"
set output ARG2
set datafile separator comma
set multiplot layout 2,2
set border 3
set tics nomirror
set grid ytics
set key top right samplen 1
set xlabel "minute"
set object rectangle from real(ARG3), graph 0 to real(ARG4), graph 1 behind fillcolor "#eeeeee" fillstyle solid noborder
set label "n3 down" at (real(ARG3) + real(ARG4)) / 2, graph 0.22 center
set style data lines
nodes = "n1 n2 n3"

set title "Records, millions"
plot for [n in nodes] ARG1 using "minute":(column(n." records") / 1e6) linewidth 2 title n
set key bottom right horizontal
set yrange [0:*]
set title "Resident memory, MiB"
plot for [n in nodes] ARG1 using "minute":(column(n." memory")) linewidth 2 title n
set title "Disk, GiB"
plot for [n in nodes] ARG1 using "minute":(column(n." disk") / 1024.0) linewidth 2 title n
set title "Latency, ms"
set yrange [0.1:*]
set logscale y
plot for [p in "p50 p99"] ARG1 using "minute":(column(p)) linewidth 2 title p
unset multiplot
