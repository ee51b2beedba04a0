//! Prints tables.

/// Pads the cells so that the columns line up. In each line, `|` separates the cells.
pub fn align(lines: &[String]) -> String {
    let width = |column: usize| {
        let cells = lines.iter().filter_map(|line| line.split('|').nth(column));
        cells.map(str::len).max()
    };
    let widths: Vec<usize> = (0..).map_while(width).collect();
    let mut text = String::new();
    for line in lines {
        let pad = |(cell, width): (&str, &usize)| format!("{cell:<width$}  ");
        let padded: String = line.split('|').zip(&widths).map(pad).collect();
        text += padded.trim_end();
        text.push('\n');
    }
    text
}
